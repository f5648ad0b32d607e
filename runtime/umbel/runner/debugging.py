"""``umbel run --silo``: one silo runs in the terminal, and the rounds wait while the user debugs it."""

import contextlib
import json
import os
import sys
import termios
from collections.abc import Iterator
from pathlib import Path

from umbel.job import FederatedJob
from umbel.manifest.fields.rounds import DAY

ROUND_SECONDS = 7 * DAY  # the largest value that a manifest may have
JOB_SECONDS = 10**8


def without_time_limits(job: FederatedJob) -> FederatedJob:
    """Returns the job with the longest possible time limits, and with rounds that wait for all silos."""
    spec = job.spec
    update = {
        "rounds": spec.rounds.model_copy(
            update={"updates": len(spec.quorum_silos), "timeout_seconds": ROUND_SECONDS, "gather_seconds": DAY}
        ),
        "evaluation": spec.evaluation.model_copy(update={"timeout_seconds": ROUND_SECONDS}),
        "active_deadline_seconds": JOB_SECONDS,
        "preflight": False,  # it would end a call that waits at a breakpoint
    }
    if spec.app.program:
        del update["evaluation"]
    return job.model_copy(update={"spec": spec.model_copy(update=update)})


def write(job: FederatedJob, file: Path) -> None:
    """Writes the manifest for the server."""
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(json.dumps(job.model_dump(mode="json", by_alias=True, exclude_none=True)), "utf-8")


@contextlib.contextmanager
def terminal_kept() -> Iterator[None]:
    """Restores the terminal's settings at the end: a debugger that is killed at its prompt leaves it without echo."""
    try:
        settings = termios.tcgetattr(sys.stdin.fileno())
    except AttributeError, OSError, ValueError, termios.error:  # closed, or no terminal
        yield
        return
    try:
        yield
    finally:
        with contextlib.suppress(OSError, termios.error):  # the terminal has closed
            # In the background, the settings are the shell's, and setting them would stop this process by SIGTTOU.
            if os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp():
                termios.tcsetattr(sys.stdin.fileno(), termios.TCSADRAIN, settings)
