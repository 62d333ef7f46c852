"""Processes that end with the run, and waits with a deadline."""

import http.client
import os
import shutil
import signal
import subprocess

from checks import expect, wait_for

PATIENCE = 90


def until(what, attempt):
    return wait_for(what, attempt, PATIENCE, pause=0.3)


def request(port, method, target, headers=None):
    """Sends a request to a port on loopback. Returns the body, and fails unless the status is 200 or 204."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=20)
    try:
        connection.request(method, target, headers=headers or {})
        response = connection.getresponse()
        body = response.read().decode()
    finally:
        connection.close()
    expect(response.status in (200, 204), f"{method} {target} was answered with {response.status}: {body[:300]}")
    return body


class Sandbox:
    """A folder and the processes in it. They inherit no variable, so they know no real store, proxy or saved connection."""

    def __init__(self, folder):
        folder.mkdir()
        self.folder = folder
        self._processes = []
        self._is_closed = False

    def start(self, name, command, variables=None):
        """Starts a process whose output goes to NAME.log."""
        program = shutil.which(command[0])
        expect(program, f"the program `{command[0]}` is not on the path")
        expect(not self._is_closed, "the run has ended")
        with open(self.folder / f"{name}.log", "w") as log:
            process = subprocess.Popen(
                [os.path.abspath(program), *map(str, command[1:])],
                cwd=self.folder,
                env={"HOME": str(self.folder), "PATH": os.environ["PATH"], **(variables or {})},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self._processes.append(process)
        return process

    def log(self, name):
        return (self.folder / f"{name}.log").read_text(errors="replace")

    def run(self, command, variables=None, succeeds=True):
        """Runs a command to its end, and returns its output."""
        name = f"command-{len(self._processes)}"
        status = self.start(name, command, variables).wait(PATIENCE)
        expect((status == 0) == succeeds, f"`{' '.join(map(str, command))}` ended with {status}:\n{self.log(name)[-2000:]}")
        return self.log(name)

    def close(self):
        self._is_closed = True
        for process in self._processes:
            process.send_signal(signal.SIGKILL)
            process.wait(PATIENCE)
