"""Names the silos that miss the final model because they were queued when their job completed. Pure."""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from umbel.status import job_reasons as reasons
from umbel.status import reasons as silo_reasons
from umbel.status import silos as silo_rows
from umbel_operator.api.conditions import Condition
from umbel_operator.api.job_status import SiloEntry
from umbel_operator.hub.planning.participants import SiloStatus, named
from umbel_operator.hub.planning.view import JobView


def with_queue_reason(view: JobView, silo: SiloStatus, row: SiloEntry, *, is_queued: bool) -> SiloEntry:
    """Marks the row of a silo that has taken part and was queued during the handover, until it has the final model."""
    if not _took_part_in_complete_job(view, row):
        return row
    if silo.has_model and silo_reasons.category_of(row.reason).is_in_queue:
        return replace(row, reason="")
    if is_queued and view.stage.server_runs and not silo.has_model:
        return replace(row, reason=row.reason or silo_reasons.QUEUED)
    return row


def conditions(view: JobView, rows: Iterable[SiloEntry]) -> Iterator[Condition]:
    """Yields FinalModelMissed once the handover is over.

    A silo is named only after its agent has given up on the model. Until then its last report may be outdated, as when
    the client has left the queue and finished the job between two of the agent's polls.
    """
    if view.stage.server_runs:
        return
    missed = [
        row.name
        for silo, row in zip(view.silos, rows, strict=True)
        if _took_part_in_complete_job(view, row)
        and silo_reasons.category_of(row.reason).is_in_queue
        # Its FederatedClient may have been deleted.
        and (silo.missed_model or not silo.present or silo.reason == silo_reasons.NO_REPORT)
    ]
    if missed:
        message = (
            f"the final model did not reach {named(missed)}, where the client was still queued; "
            "download the model with `umbel model get`, and send it to the silo's administrator"
        )
        yield Condition(reasons.FINAL_MODEL_MISSED, "True", "StillQueued", message)


def _took_part_in_complete_job(view: JobView, row: SiloEntry) -> bool:
    """Whether the silo has contributed to a job that has produced a final model."""
    spec = view.job.spec
    is_complete = view.stage.outcome is not None and view.stage.outcome.type == reasons.COMPLETE
    trains = spec.app.program is None and not spec.only_evaluates
    return is_complete and trains and row.rounds in (silo_rows.ALL, silo_rows.SOME)
