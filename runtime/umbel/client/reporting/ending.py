"""Reports the end of a client to the program that runs it: that the job has ended, and which final model is stored.

The site's agent sees the exit status and a short message, which never contains text of the user's code. Kubernetes
starts a container again whenever it ends. Therefore a pod's client ends once after the job has ended. When it is
started again, it only waits to be removed, and does not connect to a server that is gone.
"""

import asyncio
import contextlib
import json
import logging
from collections.abc import Iterable, Mapping
from pathlib import Path

from safetensors import SafetensorError, safe_open

from umbel.client.reporting import sent_rounds
from umbel.client.reporting.notices import failing
from umbel.common.contracts import client_pause
from umbel.common.files import replace

log = logging.getLogger("umbel.client")

MESSAGE = Path("/dev/termination-log")  # Kubernetes' terminationMessagePath
MARK = Path("/tmp/umbel-ended")  # in the pod's own emptyDir, which is kept until the pod is removed


def final_job(state: Path) -> str | None:
    """Returns the uid of the job whose final model is in ``state``, or None if there is none."""
    return _final_metadata(state).get("job_uid")


def final_round(state: Path, job: str) -> int | None:
    """Returns the round of the job's final model in ``state``, or None if there is none or it belongs to another
    job."""
    metadata = _final_metadata(state)
    try:
        return int(metadata["round"]) if metadata["job_uid"] == job else None
    except KeyError, ValueError:
        return None


def _final_metadata(state: Path) -> dict[str, str]:
    """Returns the metadata of the final model, or {} if there is none."""
    try:
        with safe_open(str(state / "model.safetensors"), framework="numpy") as file:
            return file.metadata() or {}
    except OSError, SafetensorError:
        return {}


def say_ended(outcome: str, state: Path, job: str, reports: Iterable[Path]) -> None:
    """Writes the message to each of ``reports``, atomically where that is possible."""
    fields = {"outcome": outcome, "final": final_round(state, job)} | ({"codeFailed": True} if failing(state) else {})
    rounds = sent_rounds.summary(state, job)
    message = json.dumps(fields if rounds is None else {**fields, "sent": rounds})
    for path in reports:
        try:
            _write(path, message)
        except OSError as error:
            log.warning("%s cannot be written: %s", path, error.strerror)


def say_paused(reports: Iterable[Path], state: Path, token: str) -> None:
    """Tells the agent of a pause, and keeps a pod's restarted container from connecting.

    Args:
        token: The token of this start outside a pod. It is stored, because Slurm forgets a job's exit code.
    """
    log.info("idle; pausing until the job has work for this silo")
    fields: dict[str, object] = {}
    with contextlib.suppress(OSError, ValueError, TypeError):  # the audit record takes the rounds from this message
        fields.update(json.loads((state / sent_rounds.SO_FAR).read_bytes()))
    message = json.dumps({**fields, client_pause.PAUSED_KEY: True})
    for path in {MARK, MESSAGE}.intersection(reports):
        with contextlib.suppress(OSError):
            _write(path, message)
    if token:
        with contextlib.suppress(OSError):
            _write(state / client_pause.FILE, token)


def say_too_small(advised: Mapping[str, str]) -> None:
    """Tells a pod's agent how much memory or volume the job needs. The client's log has the same numbers."""
    with contextlib.suppress(OSError):
        _write(MESSAGE, json.dumps({"needs": advised}))


async def wait_to_be_stopped() -> None:
    log.info("this silo's part has ended or is paused; waiting to be stopped")
    _repeat_pause()
    await asyncio.Event().wait()


def _repeat_pause() -> None:
    """A pod's status shows only the latest end of its container, so each container of a paused pod says it again."""
    with contextlib.suppress(OSError, ValueError, TypeError):
        message = MARK.read_text()
        if client_pause.PAUSED_KEY in json.loads(message):
            _write(MESSAGE, message)


def _write(path: Path, message: str) -> None:
    if path == MESSAGE:  # this file is a mount and cannot be replaced
        path.write_text(message)
        return
    replace(path, message.encode())
