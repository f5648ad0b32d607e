"""The agent's decisions about one FederatedClient: what its client needs next, and what to report to the hub.

A client goes through the same steps whether it runs in a pod, as a Slurm job or as a process. They are written down
once, here, and a backend only says how each is done (`ManagedClient`). The module does no IO and reads no clock:
`worker.py` passes in the policy's decision and what the backend has observed, and has the plan carried out.

1. The agent makes a key in the silo, and sends the hub a certificate request for it.
2. It checks the certificate that the hub has signed, and stores it beside the key.
3. It starts the client once the job's server can be reached. If its dataset is a database, it first takes a snapshot.
4. If the client pauses, it starts the client again when the hub wakes it (`pausing.py`).
5. It stops the client when the job is suspended or has ended. After the end, the client first gets time to store the
   final model (`lifecycle.py`).

It promises:

- The key never leaves the silo.
- A client that the policy refuses is stopped, even if it was allowed before. Its state stays.
- The client of a job with terms, such as those of secure aggregation, runs only with the approved terms.
- A snapshot is taken only for a job that is allowed, and goes when the job ends or is refused. A client starts only on
  a complete one.
- The decision that the hub has at a job's end stays.
- The status is written only when it has changed.
"""

import contextlib
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from umbel.common.contracts.failure_report import DATA, MEMORY, Failure
from umbel.status import reasons
from umbel.status.reasons import look_up
from umbel_operator.agent.decisions.lifecycle import FINISHED, ClientStage, client_stage
from umbel_operator.agent.decisions.pausing import diagnose_pause, pause_to_report, stays_paused
from umbel_operator.agent.decisions.policy import Decision
from umbel_operator.agent.decisions.time_limit import EarlierDeadline
from umbel_operator.agent.values import identity
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.agent.values.managed_client import (
    GOING_SECONDS,
    RECOVERED_SECONDS,
    Diagnosis,
    ManagedClient,
    failed,
    not_placed,
    not_ready,
)
from umbel_operator.agent.values.plan import ClientPlan, Clocks, Draft, Object
from umbel_operator.agent.values.snapshot_state import POLL_SECONDS, SnapshotState
from umbel_operator.api.conditions import Condition, merge, seconds
from umbel_operator.api.evictions import OWN_USE

ACCEPTED = "Accepted"
READY = "Ready"
PEERS_PINNED = "PeersPinned"
WAITS = {  # by the FederatedClient's spec.waiting
    "Approval": "the job is waiting for another silo's approval",
    "Turn": "the job is queued behind other jobs",
}


def reconcile(
    client: FederatedClient,
    decision: Decision,
    managed: ManagedClient,
    clocks: Clocks,
    privacy: str = "",
    *,
    has_place: bool = True,
) -> ClientPlan:
    """Returns the plan for one client.

    Args:
        decision: The policy's verdict on the client.
        managed: What the backend has observed of the client.
        privacy: The text of the client's `PrivacyFile`, without which the client of a job with terms does not run.
        has_place: Whether the limit on concurrent clients lets this client run. See `worker.Places`.
    """
    accepted = client.condition(ACCEPTED).get("status")
    # The job has ended, and the silo had refused it or refuses it now.
    if client.desired == "Finished" and accepted and (accepted != "True" or not decision.allowed):
        return _plan_after_the_end(client, managed, clocks)
    if not decision.allowed:
        return _plan_refusal(client, decision, managed, clocks)
    draft = Draft()
    draft.recheck_in(decision.again)
    managed.remove_earlier_jobs(draft)
    request = client.status.get("certificateRequest") or ""
    fault = None
    if client.desired != "Finished":
        key = managed.key
        if key is None:
            managed.make_key(draft)
            return ClientPlan(tuple(draft.actions), None, draft.again)
        fault = _install_certificate(client, key, managed, privacy=privacy, now=clocks.now, draft=draft)
        can_start = fault is None and client.desired == "Running" and client.server
        # The grant of a job with terms is bound to one state, so the state has to exist before the first start.
        if client.terms and not managed.state_id and can_start:
            managed.make_state(draft)
            return ClientPlan(tuple(draft.actions), None, GOING_SECONDS / 10)
        request = identity.request(key, request, client.certificate, clocks.now)
    is_active = managed.runs and not managed.pause
    stage = client_stage(client, managed.final_round, clocks, runs=is_active, code_failed=managed.code_failed)
    lacks_grant = client.terms and not privacy
    if lacks_grant or not has_place:
        stage = replace(stage, runs=False)
    diagnosis = _start_or_stop(client, managed, fault=fault, stage=stage, clocks=clocks, draft=draft)
    failure = _failure_to_report(client, diagnosis, clocks.now, draft)
    if not has_place:
        message = "the silo is already running as many clients as its policy allows"
        diagnosis = not_ready(reasons.WAITING_FOR_TURN, message)
    draft.recheck_in(stage.again)
    reason = reasons.EARLIER_DEADLINE if isinstance(decision, EarlierDeadline) else decision.reason
    status = _status_if_changed(
        client,
        conditions=(
            Condition(ACCEPTED, "True", reason, decision.message),
            diagnosis.ready,
            stage.finished,
            *_peer_conditions(decision),
        ),
        request=request,
        final_round=stage.final_round,
        now=clocks.now,
        failure=failure,
        pause=pause_to_report(client, managed.pause, diagnosis.ready),
        exact_reason=diagnosis.exact_reason,
        lacking=diagnosis.lacking,
    )
    return ClientPlan(tuple(draft.actions), status, draft.again)


def plan_removal(managed: ManagedClient) -> ClientPlan:
    """Plans the removal of a client whose FederatedClient is gone. Its state stays if the site file says so."""
    draft = Draft()
    managed.stop(draft)
    managed.retain_or_remove_state(draft)
    return ClientPlan(tuple(draft.actions), None, GOING_SECONDS if managed.has_remains else None)


def plan_stop(managed: ManagedClient) -> ClientPlan:
    """Plans to stop a client whose FederatedClient cannot be read, because otherwise neither the policy, the time limit
    nor the administrator could stop it later. Its state stays."""
    draft = Draft()
    managed.stop(draft)
    return ClientPlan(tuple(draft.actions), None, GOING_SECONDS if managed.has_remains else None)


def plan_error_report(client: FederatedClient, condition: Condition, now: float) -> ClientPlan:
    """Plans the status after a failed reconcile: only the condition Ready changes."""
    before = {entry["type"]: entry for entry in client.status.get("conditions") or ()}
    unchanged = [
        Condition(type_, before[type_]["status"], before[type_]["reason"], before[type_].get("message", ""))
        for type_ in (ACCEPTED, FINISHED, PEERS_PINNED)
        if type_ in before
    ]
    final_round = (client.status.get("finalModel") or {}).get("round")
    request = client.status.get("certificateRequest") or ""
    is_refused = client.condition(ACCEPTED).get("status") == "False"
    return ClientPlan(
        status=_status_if_changed(
            client,
            conditions=(*unchanged, condition),
            request=request,
            final_round=final_round,
            now=now,
            failure=_last_reported_failure(client),
            exact_reason=client.status.get("exactReason", "") if is_refused else "",
        )
    )


# ---- the steps of a plan


def _peer_conditions(decision: Decision) -> list[Condition]:
    if decision.pinned is None:
        return []
    if decision.pinned:
        return [Condition(PEERS_PINNED, "True", "Pinned", "the silo has pinned the keys of the other silos")]
    return [Condition(PEERS_PINNED, "False", "HubVouches", "only the hub's CA vouches for the other silos' keys")]


def _plan_refusal(client: FederatedClient, decision: Decision, managed: ManagedClient, clocks: Clocks) -> ClientPlan:
    """Stops the client. Its state stays, because the policy may change."""
    draft = Draft()
    managed.stop(draft)
    final_round = (client.status.get("finalModel") or {}).get("round")
    finished = client_stage(replace(client, desired="Suspended"), None, clocks, runs=False).finished
    conditions = (
        Condition(ACCEPTED, "False", decision.reason, decision.message),
        Condition(READY, "False", decision.reason, decision.message),
        finished,
    )
    status = _status_if_changed(client, conditions, "", final_round, clocks.now, exact_reason=decision.exact_reason)
    return ClientPlan(tuple(draft.actions), status, GOING_SECONDS if managed.has_remains else decision.again)


def _plan_after_the_end(client: FederatedClient, managed: ManagedClient, clocks: Clocks) -> ClientPlan:
    """Stops the client of a job that has ended, and that was or is refused. The hub keeps the decision that it had at
    the end, also if the approvals or the site file have changed since."""
    accepted = client.condition(ACCEPTED)
    ready = Condition(READY, "False", FINISHED, "the job has ended")
    if accepted["status"] != "True":
        ready = Condition(READY, "False", accepted["reason"], accepted.get("message", ""))
    return replace(plan_stop(managed), status=plan_error_report(client, ready, clocks.now).status)


def _install_certificate(
    client: FederatedClient, key: identity.PrivateKey, managed: ManagedClient, privacy: str, now: float, draft: Draft
) -> str | None:
    """Plans to store the certificate beside the key.

    Returns None if it can be used, "" if the hub has not signed one yet, and otherwise what is wrong with it.
    """
    draft.recheck_in(_seconds_until(identity.renew_at(client.certificate), now))
    if not client.certificate:
        return ""
    fault = identity.fault(
        key,
        certificate=client.certificate,
        authorities=client.authorities,
        trust_domain=client.trust_domain,
        silo=client.silo,
        now=now,
    )
    if fault is None:
        managed.install(draft, privacy)
    return fault


def _start_or_stop(
    client: FederatedClient, managed: ManagedClient, fault: str | None, stage: ClientStage, clocks: Clocks, draft: Draft
) -> Diagnosis:
    """Plans to start or stop the client, and returns what it is doing."""
    without_snapshot = _diagnose_snapshot(managed.snapshot_state)
    # A client that runs goes on although its next certificate is bad. None is started without a good one.
    is_wanted = stage.runs and (managed.runs or fault is None) and without_snapshot is None
    if is_wanted and stays_paused(client, managed.pause):
        managed.keep_paused(draft)
    else:
        managed.run(is_wanted, draft)
    if client.desired == "Finished" and not is_wanted:
        managed.remove_snapshots(draft)
    elif client.desired == "Running" and stage.runs:
        managed.take_snapshot(clocks.now, draft)
    if client.desired == "Suspended":
        why = WAITS.get(client.waiting, "the job, or the silo at the hub, is suspended")
        return Diagnosis(Condition(READY, "False", reasons.SUSPENDED, why))
    if client.desired == "Finished":
        return Diagnosis(Condition(READY, "False", FINISHED, "the job has ended"))
    if without_snapshot is not None and stage.runs:
        draft.recheck_in(without_snapshot.again)
        return without_snapshot
    if not managed.runs:
        waiting = _waiting_condition(client, fault)
        if waiting:
            return Diagnosis(waiting)
    diagnosis = diagnose_pause(client, managed.pause) if managed.pause else managed.diagnose(clocks)
    draft.recheck_in(diagnosis.again)
    return diagnosis


def _diagnose_snapshot(state: SnapshotState | None) -> Diagnosis | None:
    """Says in fixed words why the client has no snapshot yet. Returns None if it has one, or needs none."""
    if state is None or state.snapshot is not None:
        return None
    if state.fault is None:
        starting = not_ready(reasons.STARTING, "the silo takes a snapshot of its data", POLL_SECONDS)
        return replace(starting, exact_reason=reasons.TAKING_SNAPSHOT)
    if state.waits_for_node:
        message = "the snapshot pod cannot be scheduled on any of the silo's nodes yet"
        return not_placed(reasons.UNSCHEDULABLE, message, again=POLL_SECONDS)
    if state.fault.is_temporary:
        message = "the silo cannot query its database now, and is retrying; see the agent's log"
        return not_ready(reasons.DATABASE_UNREACHABLE, message, POLL_SECONDS)
    diagnosis = failed(
        reasons.SNAPSHOT_FAILED, "the silo cannot take a snapshot of its data; see the agent's log", DATA
    )
    return replace(diagnosis, again=POLL_SECONDS) if state.is_running or state.retry_at else diagnosis


def _last_reported_failure(client: FederatedClient) -> Failure | None:
    """The failure of a snapshot or by an eviction does not outlast its reason, without which it would mislead."""
    if client.condition(READY).get("reason") in (reasons.SNAPSHOT_FAILED, *OWN_USE) and client.desired != "Finished":
        return None
    return Failure.read(client.status.get("failure"))


def _failure_to_report(client: FederatedClient, diagnosis: Diagnosis, now: float, draft: Draft) -> Failure | None:
    """A failure stays in the status until the client runs again, and so also after the job's end."""
    if look_up(diagnosis.ready.reason).clears_failure:  # or the hub would take its next wait for that of a crash
        return None
    if diagnosis.failure is not None:
        return diagnosis.failure
    failure = _last_reported_failure(client)
    if failure is None or diagnosis.ready.status != "True":
        return failure
    # The client runs again. Only a lack of memory stays in the status, until it has run for `RECOVERED_SECONDS`.
    before = client.condition(READY)
    seconds_left = RECOVERED_SECONDS
    if before.get("status") == "True":
        with contextlib.suppress(ValueError):  # the hub may have stored any text
            seconds_left -= now - seconds(before.get("lastTransitionTime", ""))
    if failure.reason != MEMORY or seconds_left <= 0:
        return None
    draft.recheck_in(seconds_left)
    return failure


def _waiting_condition(client: FederatedClient, fault: str | None) -> Condition | None:
    if fault:
        return Condition(
            READY, "False", reasons.CERTIFICATE_NOT_USABLE, f"cannot use the certificate from the hub: {fault}"
        )
    if fault is not None:
        return Condition(READY, "False", reasons.WAITING_FOR_CERTIFICATE, "the hub has not signed the certificate yet")
    if client.server is None:
        return Condition(READY, "False", reasons.WAITING_FOR_SERVER, "the job's server cannot be reached yet")
    return None


def _status_if_changed(
    client: FederatedClient,
    conditions: Iterable[Condition],
    request: str,
    final_round: int | None,
    now: float,
    failure: Failure | None = None,
    pause: str = "",
    exact_reason: str = "",
    lacking: tuple[str, ...] | None = None,
) -> Object | None:
    """Returns None if the hub has this status already."""
    status: Object = {
        "observedGeneration": client.generation,
        "conditions": merge(client.status.get("conditions") or (), conditions, client.generation, now),
    }
    if request:
        status["certificateRequest"] = request
    if pause:
        status["pause"] = pause
    if exact_reason:
        status["exactReason"] = exact_reason
    if lacking is not None:
        status["lackingResources"] = list(lacking)
    if final_round is not None:
        status["finalModel"] = {"round": final_round}
    if failure is not None:
        status["failure"] = failure.as_json()
    return None if _is_same_status(status, client.status) else status


def _is_same_status(status: Mapping[str, Any], before: Mapping[str, Any]) -> bool:
    def by_type(conditions: Iterable[Mapping[str, Any]] | None) -> list[Mapping[str, Any]]:
        return sorted(conditions or (), key=lambda entry: str(entry.get("type")))

    def without_conditions(fields: Mapping[str, Any]) -> dict[str, Any]:
        return {key: value for key, value in fields.items() if key != "conditions"}

    if without_conditions(status) != without_conditions(before):
        return False
    return by_type(status["conditions"]) == by_type(before.get("conditions"))


def _seconds_until(moment: float | None, now: float) -> float | None:
    return max(1.0, moment - now) if moment is not None and moment > now else None
