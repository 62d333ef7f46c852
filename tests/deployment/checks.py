"""What all runs share: the kind of failure, and waits with a deadline."""

import http.client
import time


class Failure(Exception):
    """A step did not do what it must."""


def expect(condition, complaint):
    if not condition:
        raise Failure(complaint)


def wait_for(what, attempt, deadline, pause=1.0):
    """Repeats an attempt until it returns something true without a failure, and returns that."""
    end, reason = time.monotonic() + deadline, ""
    while True:
        try:
            if result := attempt():
                return result
        except (Failure, OSError, http.client.HTTPException) as error:
            reason = f": {error}"
        expect(time.monotonic() < end, f"waited {deadline} s in vain until {what}{reason}")
        time.sleep(pause)
