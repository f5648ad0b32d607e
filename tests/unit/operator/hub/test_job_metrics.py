"""The values of the operator's metrics about a job, which contain nothing that is not declared."""

import re
from typing import Any

import pytest

from umbel.rounds import reasons as rounds
from umbel.server.telemetry.metric_names import LABELS
from umbel.status import job_reasons as reasons
from umbel.status.categories import Category
from umbel_operator.api.stored_status import read_status
from umbel_operator.hub.job_metrics import (
    JobFigures,
    abandoned_in_a_row,
    curve_metrics,
    job_metrics,
    listed,
    withheld_in_a_row,
)
from umbel_operator.hub.planning.participants import SiloStatus
from umbel_operator.hub.status.silo_counts import causes
from umbel_operator.service.metrics import MAX_CURVE_SERIES, MAX_JOBS, NOT_READY, OF_A_JOB, HubMetrics, UndeclaredLabel

from .world import NOW, SILOS, World, federated_job


def condition(type_: str, status: str, reason: str) -> dict[str, Any]:
    return {"type": type_, "status": status, "reason": reason, "lastTransitionTime": "2027-01-15T08:00:00Z"}


def of(*conditions: dict[str, Any], certificates: tuple[float, ...] = (), **status: Any) -> dict[str, float]:
    """Returns the values by name, with the label's value in brackets."""
    job = federated_job(activeDeadlineSeconds=3600)
    job["status"] = {"conditions": list(conditions), **status}
    found = job_metrics(job, certificates)
    return {name + (f"[{','.join(values)}]" if values else ""): number for (name, values), number in found.items()}


def ones(found: dict[str, float], metric: str) -> list[str]:
    return [name.partition("[")[2][:-1] for name, number in found.items() if name.startswith(f"{metric}[") and number]


@pytest.mark.parametrize("phase", ["Complete", "Failed", "Suspended"])
def test_a_condition_is_the_phase(phase: str) -> None:
    assert ones(of(condition(phase, "True", "Other")), "fl_federatedjob_status_phase") == [phase]


def test_every_other_phase_is_zero() -> None:
    phases = {name: value for name, value in of().items() if name.startswith("fl_federatedjob_status_phase")}
    assert sum(phases.values()) == 1
    assert len(phases) == 4
    assert phases["fl_federatedjob_status_phase[Progressing]"] == 1


@pytest.mark.parametrize("reason", ["Starting", "WaitingForSilos", "WaitingForEndpoint", "TooFewSilos"])
def test_the_reason_why_no_round_opens(reason: str) -> None:
    found = of(condition("Progressing", "True", reason))
    assert ones(found, "fl_federatedjob_waiting") == [reason]


@pytest.mark.parametrize("reason", ["WaitingForApproval", "WaitingForTurn"])
def test_a_job_in_line_has_no_server_or_certificate_to_worry_about(reason: str) -> None:
    found = of(condition("Progressing", "True", reason), certificates=(NOW,))
    assert ones(found, "fl_federatedjob_waiting") == [reason]
    assert not [name for name in found if "server_ready" in name or "certificate" in name]


def test_failing_silos_are_counted_by_reason_also_after_the_end() -> None:
    rows = [{"name": "a", "state": "Ended"}]
    rows += [{"name": "b", "state": "Ended", "failure": reason} for reason in ("Code", "Data", "Code", "Unheard of")]
    found = of(condition("Complete", "True", "Other"), silos={"ready": 5, "total": 5, "rows": rows})
    failing = {name.partition("[")[2][:-1]: count for name, count in found.items() if "silos_failing" in name}
    assert failing == {"Code": 2, "Memory": 0, "Data": 1, "Policy": 0, "Model": 0}


@pytest.mark.parametrize("spec", [{"analysis": {}}, {"app": {"program": "study:main"}}])
def test_a_program_has_no_total(spec: dict[str, Any]) -> None:
    found = job_metrics({"spec": {**spec, "rounds": {"total": 50}}, "status": {"round": {"number": 15}}}, ())
    assert found["fl_federatedjob_round", ()] == 15
    assert ("fl_federatedjob_rounds_target", ()) not in found


@pytest.mark.parametrize(("status", "reason"), [("True", "Training"), ("False", "Suspended"), ("False", "Complete")])
def test_a_job_that_trains_or_has_ended_waits_for_nothing(status: str, reason: str) -> None:
    assert ones(of(condition("Progressing", status, reason)), "fl_federatedjob_waiting") == []


@pytest.mark.parametrize(
    "reason",
    [
        *(rounds.TOO_MANY_ABANDONED, rounds.DIVERGED, rounds.DEADLINE_EXCEEDED),
        *(rounds.PREPARATION_FAILED, rounds.TOO_FEW_EXAMPLES, rounds.NOTHING_EVALUATED),
        *(reasons.NAME_TAKEN, reasons.INVALID_SPEC, reasons.SERVER_MISCONFIGURED, reasons.DEADLINE_EXCEEDED),
        reasons.IMAGE_LACKS_UMBEL,
    ],
)
def test_every_reason_of_a_failure_has_its_own_label(reason: str) -> None:
    assert ones(of(condition("Failed", "True", reason)), "fl_federatedjob_failed") == [reason]


def test_a_reason_of_a_newer_server_counts_as_other() -> None:
    assert ones(of(condition("Failed", "True", "OutOfCheese")), "fl_federatedjob_failed") == ["Other"]


def test_times_of_a_job() -> None:
    found = of(startTime="2027-01-15T08:00:00Z")
    assert found["fl_federatedjob_start_timestamp_seconds"] == NOW
    assert found["fl_federatedjob_deadline_timestamp_seconds"] == NOW + 3600
    assert "fl_federatedjob_completion_timestamp_seconds" not in found


def test_a_job_that_has_ended_has_no_deadline_and_no_certificates() -> None:
    ended = condition("Complete", "True", "AllRoundsCommitted")
    found = of(
        ended, startTime="2027-01-15T08:00:00Z", completionTime="2027-01-15T08:10:00Z", certificates=(NOW + 60.0,)
    )
    assert found["fl_federatedjob_completion_timestamp_seconds"] == NOW + 600
    assert not [name for name in found if "deadline" in name or "certificate" in name]


def test_the_earliest_expiry_is_shown() -> None:
    name = "fl_federatedjob_certificate_earliest_expiry_timestamp_seconds"
    assert of(certificates=(NOW + 9, NOW + 5, NOW + 7))[name] == NOW + 5
    assert name not in of()


def test_silos_and_values() -> None:
    values = [
        {"name": "loss", "phase": "evaluate", "value": 0.5},
        {"name": "accuracy", "phase": "train", "value": 0.75},
    ]
    found = of(silos={"ready": 3, "total": 4, "summary": "3/4"}, metrics=values, round={"number": 2, "total": 9})
    assert found["fl_federatedjob_silos[ready]"] == 3
    assert found["fl_federatedjob_silos[not_ready]"] == 1
    assert found["fl_federatedjob_model_loss[evaluate]"] == 0.5
    assert found["fl_federatedjob_model_metric[train,accuracy]"] == 0.75
    assert found["fl_federatedjob_round"] == 2
    assert found["fl_federatedjob_rounds_target"] == 9


# ---- in a row


def closed(outcome: str, reason: str = "", **withheld: int) -> dict[str, Any]:
    return {"round": 1, "attempt": 1, "outcome": outcome, "reason": reason, "withheld": withheld}


GOOD, BAD = closed("Committed"), closed("Abandoned", "QuorumNotReached")


@pytest.mark.parametrize(
    ("history", "count"),
    [
        ([], 0),
        ([BAD, BAD, GOOD], 0),
        ([GOOD, BAD, BAD, BAD], 3),
        ([BAD, GOOD, BAD], 1),
        ([BAD, closed("Abandoned", "Suspended"), BAD], 2),
        ([closed("Abandoned", "JobEnded")], 0),
    ],
)
def test_abandoned_in_a_row(history: list[dict[str, Any]], count: int) -> None:
    assert abandoned_in_a_row(read_status({"status": {"history": history}}).history) == count


HIDDEN = closed("Committed", below_min_cohort=2)


@pytest.mark.parametrize(
    ("history", "count"),
    [
        ([HIDDEN, HIDDEN], 2),
        ([HIDDEN, BAD, HIDDEN], 2),
        ([HIDDEN, GOOD], 0),
        ([HIDDEN, closed("Committed", undeclared=3)], 0),
        ([closed("Committed", below_min_cohort=0)], 0),
    ],
)
def test_withheld_in_a_row(history: list[dict[str, Any]], count: int) -> None:
    assert withheld_in_a_row(read_status({"status": {"history": history}}).history) == count


# ---- a whole job, as the reconciler writes its status


def test_every_metric_of_a_job_is_declared() -> None:
    world = World()
    world.settle()
    world.serve(rounds=2)
    world.settle()
    found = job_metrics(world.obj, [NOW])
    metrics = HubMetrics("1")
    metrics.show({("default", "digits"): found})
    text = metrics.text().decode()
    assert 'fl_federatedjob_round{fl_job="digits",fl_namespace="default"} 2.0' in text
    assert not any(silo in text for silo in SILOS)


# ---- what can be exported at all


def test_labels_are_those_of_the_servers_metrics() -> None:
    metrics = HubMetrics("1")
    for name, declared in OF_A_JOB.items():
        assert declared.labels.keys() <= LABELS | {"point"}, name
    for line in metrics.text().decode().splitlines():
        if not line.startswith("#"):
            assert set(re.findall(r'(\w+)="', line)) <= LABELS | {"le", "fl_namespace", "fl_job"}


@pytest.mark.parametrize(
    "wrong",
    [
        {("fl_federatedjob_silo", ()): 1.0},
        {("fl_federatedjob_round", ("hospital-a",)): 1.0},
        {("fl_federatedjob_silos", ("hospital-a",)): 1.0},
        {("fl_federatedjob_silos", ()): 1.0},
    ],
)
def test_nothing_undeclared_is_exported(wrong: dict[Any, float]) -> None:
    with pytest.raises(UndeclaredLabel):
        HubMetrics("1").show({("default", "digits"): wrong})


def test_the_metrics_of_a_deleted_job_disappear() -> None:
    metrics = HubMetrics("1")
    metrics.show({("default", "digits"): job_metrics(federated_job(), [])})
    assert b'fl_job="digits"' in metrics.text()
    metrics.show({})
    assert b'fl_job="digits"' not in metrics.text()


def test_the_creation_times_of_counters_are_not_exported() -> None:
    assert b"_created" not in HubMetrics("1").text()


def test_running_jobs_have_metrics_before_those_that_have_ended() -> None:
    def ended(minute: int) -> dict[str, Any]:
        return {**federated_job(), "status": {"completionTime": f"2027-01-15T08:{minute:02}:00Z"}}

    running = [federated_job() for _ in range(MAX_JOBS - 1)]
    figures, unlisted = listed(map(JobFigures, [ended(1), *running, ended(2)]))
    shown = [job.obj for job in figures]
    assert unlisted == 1
    assert [job.get("status") for job in shown if "status" in job] == [ended(2)["status"]]


# ---- what the job's dashboard needs when the server is gone


def test_the_epsilon_of_the_status_is_shown_beside_the_budget() -> None:
    job = federated_job(privacy={"differentialPrivacy": {"unit": "Member", "epsilon": 8, "delta": 1e-5, "clip": 1}})
    assert ("fl_federatedjob_privacy_epsilon", ()) not in job_metrics(job, [])
    found = job_metrics({**job, "status": {"privacy": {"epsilon": 2.5}}}, [])
    assert found["fl_federatedjob_privacy_epsilon", ()] == 2.5
    assert found["fl_federatedjob_privacy_epsilon_budget", ()] == 8
    assert not [name for name in of() if "epsilon" in name]


def test_the_time_per_round_counts_abandoned_attempts_and_no_waiting() -> None:
    members = {"invited": 4, "full": 3, "timedOut": 1}
    history = [
        {"round": 1, "outcome": "Committed", "seconds": {"gather": 9000, "train": 8, "evaluate": 2}},
        {"round": 2, "outcome": "Abandoned", "seconds": {"train": 30}},
        {"round": 2, "outcome": "Committed", "seconds": {"train": 8}, "members": members},
        {"round": 2, "outcome": "Committed", "seconds": {"evaluate": 2}, "members": {"invited": 0}},
    ]
    found = of(history=[{**entry, "attempt": 1} for entry in history])
    assert found["fl_federatedjob_round_duration_seconds"] == 25
    assert [found[f"fl_federatedjob_round_clients[{stage}]"] for stage in ("full", "timed_out", "lost")] == [3, 1, 0]
    assert "fl_federatedjob_round_duration_seconds" not in of(history=history[1:2])


def test_the_servers_curve_outlives_it() -> None:
    world = World()
    world.settle()
    world.serve(rounds=2, curve=[{"round": 64, "train": {"loss": 0.5}, "evaluate": {"accuracy": 0.75}}])
    world.settle()
    world.ends(1)
    world.settle()
    assert list(curve_metrics([JobFigures(world.obj)])) == [
        {
            ("fl_federatedjob_curve_round", ("0",)): 64,
            ("fl_federatedjob_curve_loss", ("0", "train")): 0.5,
            ("fl_federatedjob_curve_metric", ("0", "evaluate", "accuracy")): 0.75,
        }
    ]


def test_the_job_of_an_older_server_has_the_curve_of_its_history() -> None:
    world = World()
    world.settle()
    world.serve(rounds=25)
    world.settle()
    (found,) = curve_metrics([JobFigures(world.obj)])
    assert [value for (name, _), value in found.items() if name.endswith("round")] == list(range(6, 26))
    assert found["fl_federatedjob_curve_loss", ("19", "train")] == 0.25


def test_the_curves_of_all_jobs_have_a_bounded_number_of_series() -> None:
    job = {"status": {"curve": [{"round": number, "train": {"loss": 1, "a": 2}} for number in range(33)]}}
    sizes = [len(curve) for curve in curve_metrics([JobFigures(job)] * MAX_JOBS)]
    whole = MAX_CURVE_SERIES // 99
    assert sizes == [99] * whole + [0] * (MAX_JOBS - whole)


@pytest.mark.parametrize(
    ("reason", "member", "cause"),
    [
        ("ApprovalOutdated", False, "ApprovalPending"),
        ("ImageNotAllowed", False, "Refused"),
        ("NoSuchSilo", False, "NotAdmitted"),
        ("NeverSeen", True, "AgentSilent"),
        ("Held", True, "Queued"),
        ("WaitingForCertificate", True, "Starting"),
        ("OfANewerAgent", True, "Failing"),
    ],
)
def test_silos_that_are_not_ready_are_counted_by_cause(reason: str, member: bool, cause: str) -> None:
    waits, runs = (SiloStatus(None, True, member, ready, reason) for ready in (False, True))  # type: ignore[arg-type]
    found = of(silosNotReady=causes([waits, runs, waits]))
    assert ones(found, "fl_federatedjob_silos_not_ready") == [cause]
    assert found[f"fl_federatedjob_silos_not_ready[{cause}]"] == 2
    assert {category.counted_as for category in Category} - {""} == set(NOT_READY)


def test_a_job_whose_clients_are_refused_counts_as_waiting_for_silos() -> None:
    obj = {**federated_job(), "status": {"conditions": [condition("Progressing", "True", "WriteRefused")]}}
    assert job_metrics(obj, ())["fl_federatedjob_waiting", ("WaitingForSilos",)] == 1


def test_a_jobs_figures_are_kept_until_the_job_or_a_certificate_changes() -> None:
    job = {"spec": {}, "status": {"round": {"number": 1}}}
    figures = JobFigures(job, [NOW])
    assert figures.renewed(job, [NOW]) is figures
    assert figures.renewed({**job, "status": {"round": {"number": 2}}}, [NOW]).values["fl_federatedjob_round", ()] == 2
    assert figures.renewed(job, [7.0]).values["fl_federatedjob_certificate_earliest_expiry_timestamp_seconds", ()] == 7
