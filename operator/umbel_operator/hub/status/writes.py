"""Plans the write of a job's status with its Events, after a successful reconcile or a failed one. Pure.

Every status passes through here, so that all have the fields that must never be lost, and the condition Stalled.
"""

from collections.abc import Iterable
from dataclasses import replace

from umbel.status import job_reasons as reasons
from umbel_operator.api.conditions import Condition
from umbel_operator.api.job_status import FederatedJobStatus
from umbel_operator.hub.planning.job_stage import defaults_in, recorded_outcome
from umbel_operator.hub.planning.participants import named
from umbel_operator.hub.planning.plan import Action, RecordEvent, SetStatus
from umbel_operator.hub.status.events import find_events, is_stalling


def status_actions(before: FederatedJobStatus, after: FederatedJobStatus) -> list[Action]:
    """Returns the actions that change the job's status to ``after``; none if it would stay the same.

    The keys that the reader has added to a status of an earlier release are thus no reason for a write.
    """
    after = _with_lasting_fields(before, replace(after, conditions=_with_stalled(after.conditions)))
    if before == after and not before.malformed:
        return []
    actions: list[Action] = [SetStatus(after.as_json()), *find_events(before, after)]
    if before.malformed:
        actions.append(report_malformed(before.malformed, "the operator has written the status anew"))
    return actions


def report_malformed(paths: tuple[str, ...], consequence: str) -> RecordEvent:
    return RecordEvent("Warning", reasons.MALFORMED_STATUS, f"{named(paths)}: malformed; {consequence}")


def failure_actions(
    before: FederatedJobStatus, generation: int, reason: str, message: str, *, refused: bool, now: float
) -> list[Action]:
    """Returns the actions that report a failed reconcile. The next successful reconcile replaces these conditions.

    Args:
        refused: Whether the API server has refused a write. Unlike an outage, that lasts until somebody acts.
    """
    current = [Condition(reasons.RECONCILED, "False", reason, message)]
    outcome = recorded_outcome(before)
    after = _with_lasting_fields(before, before)
    if refused and outcome is None:
        progressing = before.condition(reasons.PROGRESSING)
        status = progressing.status if progressing else "False"
        current.append(Condition(reasons.PROGRESSING, status, reasons.WRITE_REFUSED, message))
        after = replace(after, refusal="")
    if refused and (outcome is None or outcome.type != reasons.FAILED):
        current.append(Condition(reasons.STALLED, "True", reasons.WRITE_REFUSED, message))
    changed = before.stamp(current, generation, now)
    if before.malformed or all(condition in before.conditions for condition in changed):
        return []  # only a whole reconcile may drop malformed values
    after = replace(after, conditions=(*without_types(before.conditions, changed), *changed))
    if not refused:
        return [SetStatus(after.as_json())]
    # Helm and Flux ignore the conditions of a status whose generation is outdated.
    after = replace(after, observed_generation=generation)
    return [SetStatus(after.as_json()), RecordEvent("Warning", reasons.WRITE_REFUSED, message)]


def without_types(conditions: Iterable[Condition], others: Iterable[Condition]) -> tuple[Condition, ...]:
    """Returns the conditions that none of the ``others`` replaces."""
    types = {condition.type for condition in others}
    return tuple(condition for condition in conditions if condition.type not in types)


def _with_lasting_fields(before: FederatedJobStatus, after: FederatedJobStatus) -> FederatedJobStatus:
    return replace(after, original_uid=before.original_uid, continues=before.continues, defaults=defaults_in(before))


def _with_stalled(conditions: Iterable[Condition]) -> tuple[Condition, ...]:
    """Repeats the condition that needs a person's attention as Stalled, the only name that Helm and Flux know.

    There is no Reconciling or Ready, with which they would wait for the job's end.
    """
    others = tuple(condition for condition in conditions if condition.type != reasons.STALLED)
    causes = [condition for condition in others if condition.type == reasons.FAILED] or list(
        filter(is_stalling, others)
    )
    return (*others, replace(causes[0], type=reasons.STALLED, status="True")) if causes else others
