"""Decides when failures of the job's code end the job, although a quorum is left."""

from __future__ import annotations

from collections import defaultdict

from umbel.common.contracts import failure_codes, job_states
from umbel.common.contracts.failure_codes import FailureCode
from umbel.job import FederatedJob
from umbel.rounds import actions as do
from umbel.rounds import events as ev

LEAST_DEVICES = 2  # that have to report a code, whatever the quorum


class FailingCode:
    """The failures of the job's code since this process started.

    One listed silo's code fails the job. In a pool, a quorum of devices has to report the same code while no device
    delivers a result of that kind, so that a few devices cannot end the job.
    """

    def __init__(self, job: FederatedJob) -> None:
        self._is_pool = job.spec.pool is not None
        self._devices: dict[str, defaultdict[FailureCode, set[str]]] = {}  # by the kind of task

    def note_failure(self, event: ev.CodeFailed, quorum: int) -> do.Finish | None:
        """Returns the job's end, if this failure causes it."""
        code = failure_codes.look_up(event.code)
        if code is None:
            return None
        if not self._is_pool:
            return _fail(code)
        if event.during == "start":  # a device that is restarted again and again may have a new name each time
            return None
        devices = self._devices.setdefault(event.during, defaultdict(set))[code]
        devices.add(event.silo)
        return _fail(code) if len(devices) >= max(quorum, LEAST_DEVICES) else None

    def note_update(self, silo: str) -> None:
        self._devices.pop("training", None)

    def note_evaluation(self) -> None:
        self._devices.pop("evaluation", None)


def _fail(code: FailureCode) -> do.Finish:
    return do.Finish(job_states.FAILED, code.name, code.message)
