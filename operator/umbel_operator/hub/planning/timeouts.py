"""Brings an edit of a job's timeouts to its server, or says that the server is too old for that. Pure.

A server lists in its status the settings that it takes while it runs. One of Umbel 0.5 or earlier reads its timeouts
only from the manifest in its ConfigMap, when it starts. So that manifest keeps its timeouts while such a server may be
running, and their difference from the job's spec is the edit that has not been applied.
"""

from __future__ import annotations

from collections.abc import Iterator

from umbel.job import FederatedJob, Rounds
from umbel.manifest.changes import presence
from umbel_operator.conditions import Condition
from umbel_operator.hub import reasons
from umbel_operator.hub.observed import Object, ServerAnswer, Timeouts
from umbel_operator.hub.planning.view import JobView

# The section and the field of each timeout, by its key in the server's `PUT /spec`.
FIELDS = {
    "timeoutSeconds": ("rounds", "timeoutSeconds"),
    "graceSeconds": ("rounds", "graceSeconds"),
    "gatherSeconds": ("rounds", "gatherSeconds"),
    "evaluationTimeoutSeconds": ("evaluation", "timeoutSeconds"),
}


def timeouts_to_send(view: JobView) -> Timeouts:
    """Returns none for a server that would refuse them, and with them the rest of the request."""
    if not _takes_edits(view.observed.server):
        return {}
    rounds = view.job.spec.rounds
    editable = (view.observed.server.status or {})["editable"]
    is_set = {name: value for name, value in presence(rounds).items() if name in editable}
    return {**_resolved_timeouts(view.job), "timeoutSeconds": rounds.timeout_seconds, **is_set}


def job_for_config_map(view: JobView) -> FederatedJob:
    """Returns the job as the server's ConfigMap is to have it."""
    running = view.running
    if running is None or not _keeps_timeouts(view):
        return view.job
    spec = view.job.spec
    in_force = _timeouts_in(running)
    of_rounds = {name: in_force[key] for key, (section, name) in FIELDS.items() if section == "rounds"}
    rounds = Rounds.model_validate(spec.rounds.model_dump(by_alias=True) | of_rounds)
    evaluation = spec.evaluation.model_copy(update={"timeout_seconds": in_force["evaluationTimeoutSeconds"]})
    return view.job.model_copy(update={"spec": spec.model_copy(update={"rounds": rounds, "evaluation": evaluation})})


def refuse_edits(view: JobView) -> Iterator[Condition]:
    """Yields a condition that names the edits which the server cannot apply, if there are any."""
    is_too_old = view.observed.server.status is not None and _keeps_timeouts(view)
    if view.running is None or not is_too_old or view.stage.outcome is not None:
        return
    in_force = _timeouts_in(view.running)
    wanted = _resolved_timeouts(view.job)
    edited = [key for key in FIELDS if wanted[key] != in_force[key]]
    if edited:
        unchanged = ", ".join(
            f"spec.{'.'.join(FIELDS[key])} is still {'unset' if in_force[key] is None else in_force[key]}"
            for key in edited
        )
        message = (
            f"{unchanged}: the job's image has Umbel 0.5 or earlier, whose server reads its timeouts only when it "
            "starts; set spec.suspend to true and then to false, which repeats the open round"
        )
        yield Condition(reasons.SPEC_ACCEPTED, "False", reasons.SERVER_TOO_OLD, message)


def _keeps_timeouts(view: JobView) -> bool:
    """Whether a server may have read the ConfigMap that has not said that it takes edits."""
    may_run = view.stage.server_runs and view.observed.pod is not None
    return may_run and not _takes_edits(view.observed.server)


def _takes_edits(server: ServerAnswer) -> bool:
    return FIELDS.keys() <= set((server.status or {}).get("editable", ()))


def _resolved_timeouts(job: FederatedJob) -> Timeouts:
    return _timeouts_in(job.spec.model_dump(mode="json", by_alias=True, include={"rounds", "evaluation"}))


def _timeouts_in(spec: Object) -> Timeouts:
    return {key: spec[section].get(name) for key, (section, name) in FIELDS.items()}
