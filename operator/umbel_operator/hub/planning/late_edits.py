"""Finds the edits that came after a job's end and would have affected its training or its output. Pure.

The API server accepts them, because those fields are mutable. The operator plans such a job with the values that it
ended with, so the server's ConfigMap keeps them. Their difference from the job's spec is the edit without effect.
"""

import copy
import json
from collections.abc import Sequence
from typing import Any

from umbel.job import FederatedJob, JobError, parse, resolve
from umbel.status import job_reasons as reasons
from umbel_operator.api import names
from umbel_operator.api.conditions import Condition
from umbel_operator.api.job_status import StatusSummary
from umbel_operator.hub.manifests.common import resolved_manifest
from umbel_operator.hub.observed import Object, Observed
from umbel_operator.hub.planning.job_stage import recorded_outcome

FIELDS = (
    "spec.rounds.total",
    "spec.rounds.timeoutSeconds",
    "spec.rounds.graceSeconds",
    "spec.rounds.gatherSeconds",
    "spec.evaluation.timeoutSeconds",
    "spec.activeDeadlineSeconds",
    "spec.model.output",
    "spec.silos",
)


def find_edits(
    obj: Object, status: StatusSummary, job: FederatedJob, running: Object | None, observed: Observed
) -> tuple[str, ...]:
    """Returns the `FIELDS` that were edited after the job's end.

    Args:
        job: The resolved job.
        running: The spec in the server's ConfigMap. Without it, nothing is known about edits.
    """
    answer = observed.server.reported
    server_has_ended = answer.has_ended and answer.uid == names.job_uid(obj)
    if running is None or not (recorded_outcome(status) or server_has_ended):
        return ()
    # A new release may resolve a default differently, which is no edit. Only a complete reconcile writes ServerReady.
    is_reconciled = status.condition(reasons.SERVER_READY).observed_generation == obj["metadata"]["generation"]
    if is_reconciled and status.condition(reasons.SPEC_ACCEPTED).reason != reasons.JOB_ENDED:
        return ()
    wanted = json.loads(resolved_manifest(job))["spec"]
    return tuple(path for path in FIELDS if _value(wanted, path) != _value(running, path))


def undo_edits(obj: Object, edits: Sequence[str], running: Object) -> Object:
    """Returns a copy of the job in which the edited fields have the values that it ended with."""
    spec = copy.deepcopy(obj["spec"])
    for path in edits:
        *sections, name = path.split(".")[1:]
        section = spec
        for section_name in sections:
            section = section.setdefault(section_name, {})
        section.pop(name, None)
        if (value := _value(running, path)) is not None:
            section[name] = value
    return {**obj, "spec": spec}


def describe_edits(obj: Object, edits: Sequence[str], rounds: int) -> Condition:
    """Builds the condition SpecAccepted. It leaves out defaults that have only followed an edited field.

    Args:
        rounds: The number of rounds that the job has completed.
    """
    written = [path for path in edits if _value(obj["spec"], path) is not None] or list(edits)
    advice = _advise(obj, written, rounds)
    message = f"{', '.join(written)}: the edit has no effect, because the job has ended; revert it, {advice}"
    return Condition(reasons.SPEC_ACCEPTED, "False", reasons.JOB_ENDED, message)


def _advise(obj: Object, edits: Sequence[str], rounds: int) -> str:
    """Says how to get what the edit asks for. It names spec.continueFrom only if the hub would accept such a job."""
    name = obj["metadata"]["name"]
    total = _total_if_continued(obj) if rounds else None
    if total is not None and total > rounds:
        return f"or apply it as a new job with spec.continueFrom: {name}"
    if rounds and list(edits) == ["spec.model.output"]:
        return f"and download the model with `umbel model get {name}`"
    if total is not None:
        return f"or apply it as a new job with spec.continueFrom: {name} and a spec.rounds.total above {rounds}"
    return "or apply it as a new job with another name"


def _total_if_continued(obj: Object) -> int | None:
    """Returns the edited job's number of rounds, or None if its spec rules out spec.continueFrom."""
    head = {"apiVersion": obj["apiVersion"], "kind": obj["kind"], "metadata": {"name": "next"}}
    spec = {**obj["spec"], "continueFrom": obj["metadata"]["name"]}
    try:
        return resolve(parse({**head, "spec": spec})).spec.rounds.total
    except JobError:
        return None


def _value(spec: Object, path: str) -> Any:
    value: Any = spec
    for name in path.split(".")[1:]:
        value = (value or {}).get(name)
    return value
