"""Commands of the outer machine, and waits, with deadlines that suit an emulated guest."""

import contextlib
import hashlib
import os
import signal
import subprocess
from pathlib import Path

from checks import Failure, expect, wait_for

REPOSITORY = Path(__file__).resolve().parents[3]
# The seconds after which a wait counts as a hang. The guest may get only a small share of a busy processor.
PATIENCE = 900


def run(*command, deadline=PATIENCE, folder=None, variables=None):
    """Runs a command on the outer machine, and returns what it prints. Nothing that it starts outlives it."""
    words = [str(word) for word in command]
    environment = os.environ | (variables or {})
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(words, cwd=folder, env=environment, text=True, start_new_session=True, **pipes) as process:
        try:
            output, errors = process.communicate(timeout=deadline)
        except subprocess.TimeoutExpired:
            raise Failure(f"`{' '.join(words)}` did not end in {deadline} s") from None
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
    expect(process.returncode == 0, f"`{' '.join(words)}` ended with {process.returncode}:\n{output[-2000:]}{errors[-2000:]}")
    return output


def until(what, attempt, deadline=PATIENCE, pause=1.0):
    return wait_for(what, attempt, deadline, pause)


def fingerprint(*files):
    """Names the content of some files, so that what was made from them can be kept."""
    digest = hashlib.sha256()
    for path in files:
        with open(path, "rb") as file:
            digest.update(hashlib.file_digest(file, "sha256").digest())
    return digest.hexdigest()[:16]
