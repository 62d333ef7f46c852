"""Steps, commands and waits. Each command and each wait has a deadline."""

import contextlib
import shlex
import subprocess
import time

from checks import Failure, expect, wait_for

# The seconds after which a command or a wait counts as hung, on a busy machine too.
DEADLINE = 240


@contextlib.contextmanager
def step(name):
    """Prints one line with the outcome of the block. The block may add remarks to the list that it gets."""
    began, remarks, outcome = time.monotonic(), [], "FAILED"
    try:
        yield remarks
        outcome = "ok"
    finally:
        details = f" ({'; '.join(remarks)})" if remarks else ""
        print(f"{outcome:6} {time.monotonic() - began:4.0f} s  {name}{details}", flush=True)


def attempt(*command, stdin="", deadline=DEADLINE, **options):
    """Runs a command, and returns its result whatever its exit code is."""
    words = [str(word) for word in command]
    try:
        return subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=deadline, check=False, **options)
    except subprocess.TimeoutExpired as error:
        raise Failure(f"`{shlex.join(words)}` did not end in {deadline} s: {error.stdout!r} {error.stderr!r}") from error


def run(*command, **options):
    """Runs a command that must succeed, and returns its output."""
    result = attempt(*command, **options)
    expect(result.returncode == 0, f"`{shlex.join(result.args)}` exited with {result.returncode}:\n{result.stdout}{result.stderr}")
    return result.stdout


def wait_until(what, probe, deadline=DEADLINE, pause=1.0):
    return wait_for(what, probe, deadline, pause)
