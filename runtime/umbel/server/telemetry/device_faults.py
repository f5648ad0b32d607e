"""Counts how often the devices of a pool fail or report other code, and warns of it.

The server cannot recognize a device, so these are counts of events. As for silos, a failed task shows only when its
round is released.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any

from umbel.common.contracts import failure_report
from umbel.rounds.attempt import NOT_PERFORMED
from umbel.server.code_check import OTHER_CODE
from umbel.server.telemetry.silo_table import EVALUATION, TRAINING

DEVICES_FAILING = "DevicesFailing"  # the kind of the warning
CONNECTION = "connection"  # the third kind of event, besides the two kinds of tasks
ALL = "all"  # in place of a reason
NOTABLE_SHARE = 0.1
NOTABLE_COUNT = 3
RECENT_EVENTS = 1000  # in a job that has run for months, a new fault would hardly change the overall share

EVENTS = {TRAINING: "invitations to train", EVALUATION: "invitations to evaluate", CONNECTION: "connections"}
CAUSES = {
    failure_report.CODE: "the job's code raised an error",
    failure_report.MEMORY: "the device ran out of memory",
    failure_report.DATA: "the device's data does not fit the job",
    failure_report.POLICY: "the device's own rules forbid the job",
    failure_report.MODEL: "the device built a different model",
    NOT_PERFORMED: "the device could not do its task, as when its disk is full",
}


class DeviceFaults:
    """The counts of events, by their kind and the reason of their failure.

    Args:
        counts_failures: False under differential privacy, because a failure may depend on a device's data.
    """

    def __init__(self, saved: Mapping[str, Any], *, counts_failures: bool) -> None:
        self._counts_failures = counts_failures
        self._other_code: int = saved.get("otherCode", 0)
        self._total = {kind: Counter[str](saved.get(kind, {})) for kind in EVENTS}
        self._recent = {kind: Counter[str]() for kind in EVENTS}  # the last full batch of `RECENT_EVENTS`
        self._batch = {kind: Counter[str]() for kind in EVENTS}
        self._unreleased = {kind: Counter[str]() for kind in EVENTS}

    def to_json(self) -> dict[str, Any]:
        return {"otherCode": self._other_code, **{kind: dict(counts) for kind, counts in self._total.items()}}

    def note_connection(self, *, code_differs: bool = False, failed: str = "") -> None:
        """Counts a device that has joined, or has reported the reason why it cannot."""
        if failed and not self._counts_failures:
            return
        self._other_code += code_differs
        self._unreleased[CONNECTION][ALL] += 1
        if failed:
            self.note_failure(CONNECTION, failed)
        self._release(CONNECTION)

    def note_invitation(self, kind: str) -> None:
        self._unreleased[kind][ALL] += 1

    def note_failure(self, kind: str, reason: str) -> None:
        if self._counts_failures:
            self._unreleased[kind][reason] += 1

    def release_round(self) -> None:
        self._release(TRAINING)
        self._release(EVALUATION)

    def _release(self, kind: str) -> None:
        self._total[kind].update(self._unreleased[kind])
        self._batch[kind].update(self._unreleased[kind])
        self._unreleased[kind].clear()
        if self._batch[kind][ALL] >= RECENT_EVENTS:
            self._recent[kind] = self._batch[kind]
            self._batch[kind] = Counter()

    def warnings(self) -> dict[str, str]:
        warnings = {}
        if self._other_code:
            warnings[OTHER_CODE] = (
                f"in {self._other_code} of {self._total[CONNECTION][ALL]} connections, the device's code differed from "
                "the job's; install the current files on the devices and restart their clients, whose logs name the "
                "files that differ"
            )
        failures = list(self._describe_failures())
        if failures:
            warnings[DEVICES_FAILING] = f"{'; '.join(failures)}; see the log of an affected device"
        return warnings

    def _describe_failures(self) -> Iterator[str]:
        for kind, events in EVENTS.items():
            for reason, cause in CAUSES.items():
                for counts, which in ((self._total[kind], ""), (self._recent[kind], "recent ")):
                    if counts[reason] >= max(NOTABLE_COUNT, NOTABLE_SHARE * counts[ALL]):
                        yield f"{counts[reason]} of {counts[ALL]} {which}{events} failed because {cause}"
                        break
