"""A job with rounds of hours: edits of its timeouts, the times and warnings in its status, and its long end."""

import json
from typing import Any

import pytest
from unit.operator.hub.world import NOW, SILOS, Object, World, started

from umbel_operator.api.conditions import timestamp
from umbel_operator.cli.results import job_screen
from umbel_operator.hub.job_queue import JobQueue, Request, Turn
from umbel_operator.hub.planning.plan import Apply, SetStatus
from umbel_operator.hub.planning.turns import next_turn

HOUR = 3600
ROUNDS = {"total": 3, "timeoutSeconds": 3 * HOUR, "gatherSeconds": 60}
EDITED = {"total": 3, "timeoutSeconds": 5 * HOUR, "graceSeconds": 90.5, "gatherSeconds": 900}
EVALUATION = {"timeoutSeconds": 120}
NOISE = {"unit": "Example", "epsilon": 3, "delta": 1e-6, "clip": 1}


def config_map(world: World) -> Object:
    spec: Object = json.loads(world.one("ConfigMap")["data"]["job.json"])["spec"]
    return spec


def warnings(world: World) -> list[tuple[str, str]]:
    return [(event.reason, event.message) for event in world.events if event.type == "Warning"]


def training(**spec: Any) -> World:
    world = started(rounds=ROUNDS, evaluation=EVALUATION, activeDeadlineSeconds=1000 * HOUR, **spec)
    world.events.clear()
    return world


# ---- edits


@pytest.mark.parametrize("privacy", [{}, {"secureAggregation": "Quorum"}, {"differentialPrivacy": NOISE}])
def test_new_timeouts_reach_the_server_and_change_neither_its_pod_nor_a_client(privacy: Object) -> None:
    world = training(privacy=privacy)
    world.serve()
    world.settle()
    world.change(rounds=EDITED, evaluation={"timeoutSeconds": HOUR})
    assert [action.obj["kind"] for action in world.plan().actions if isinstance(action, Apply)] == ["ConfigMap"]
    world.settle()
    assert world.instructions is not None
    expected = {
        "timeoutSeconds": 5 * HOUR,
        "graceSeconds": 90.5,
        "gatherSeconds": 900,
        "evaluationTimeoutSeconds": HOUR,
        "hasQuorum": 0,
        "hasTimeout": 1,
        "trainingSilos": len(SILOS),
    }
    assert world.instructions.timeouts == expected
    assert config_map(world)["rounds"].items() >= EDITED.items()
    assert not world.has("SpecAccepted")


def test_the_status_names_the_silos_that_have_not_allowed_a_longer_deadline() -> None:
    world = training()
    next(iter(world.clients.values()))["status"]["conditions"][0]["reason"] = "EarlierDeadline"
    world.settle(agents=False)
    assert world.said("SpecAccepted") == ("False", "DeadlineNotApproved")
    assert not world.has("Stalled")
    assert "in hospital-a;" in world.condition("SpecAccepted")["message"]
    assert world.instructions is not None
    assert world.instructions.members == set(SILOS)
    world.settle()
    assert (world.has("SpecAccepted"), warnings(world)) == (False, [])


# ---- times


def writes_after(world: World, seconds: float, phase: str, rounds: int, left: float | None, to_end: float) -> int:
    world.now += seconds
    world.serve(phase, rounds, secondsToDeadline=left, secondsToEnd=to_end)
    return sum(isinstance(action, SetStatus) for action in world.one_pass().actions)


def test_a_round_costs_one_write_which_does_not_show_when_the_last_update_came() -> None:
    world = training()
    assert writes_after(world, 0, "Training", 1, 3 * HOUR, 5 * HOUR) == 1
    assert world.status["round"]["deadline"] == timestamp(NOW + 3 * HOUR)
    assert world.status["round"]["expectedEnd"] == timestamp(NOW + 5 * HOUR)
    assert writes_after(world, HOUR + 2, "Training", 1, 2 * HOUR, 4.5 * HOUR) == 0
    assert writes_after(world, 0, "Closing", 1, None, 3 * HOUR) == 0
    assert writes_after(world, 60, "Evaluating", 1, 120, 3 * HOUR) == 0
    world.times = type(world.times)()  # the operator is restarted
    assert writes_after(world, 1, "Evaluating", 1, 119, 3 * HOUR) == 0
    assert writes_after(world, 60, "Training", 2, 3 * HOUR, HOUR) == 1
    assert world.status["round"]["deadline"] == timestamp(world.now + 3 * HOUR)


def test_a_longer_timeout_moves_the_deadline() -> None:
    world = training()
    writes_after(world, 0, "Training", 1, 3 * HOUR, 5 * HOUR)
    assert writes_after(world, HOUR, "Training", 1, 4 * HOUR, 4 * HOUR) == 1
    assert world.status["round"]["deadline"] == timestamp(NOW + 5 * HOUR)


@pytest.mark.parametrize("event", ["suspended", "complete", "server gone"])
def test_a_job_that_does_not_train_has_no_times(event: str) -> None:
    world = training()
    writes_after(world, 0, "Training", 1, 3 * HOUR, 5 * HOUR)
    if event == "suspended":
        world.change(suspend=True)
    elif event == "complete":
        world.serve("Complete", 1, reason="RoundsDone", secondsToEnd=0)
    else:
        world.ends(137)
    world.settle()
    assert world.status["round"].keys() == {"number", "total", "attempt", "progress"}


def test_a_round_is_not_taken_to_hang_after_its_timeout_was_shortened() -> None:
    world = started(rounds=ROUNDS, activeDeadlineSeconds=100)
    world.serve(secondsToDeadline=3 * HOUR)
    world.change(rounds={**ROUNDS, "timeoutSeconds": 60})
    world.now += 3 * HOUR
    world.settle()
    assert not world.has("Failed")


# ---- warnings


def test_each_warning_has_one_event_and_leaves_with_its_cause() -> None:
    world = training()
    answers = [
        {"SilosMissing": "1 silo, 2 rounds"},
        {"SilosMissing": "1 silo, 3 rounds"},
        {"EvaluationsLate": "late", "SilosMissing": "1 silo, 4 rounds"},
        {"EvaluationsLate": "late"},
    ]
    for number, answer in enumerate(answers, 1):
        world.serve(rounds=number, warnings=answer)
        world.settle()
        assert world.status["warnings"] == answer
    assert [message for _, message in warnings(world)] == ["1 silo, 2 rounds", "late"]
    world.server = None
    world.settle()
    assert (world.said("TrainingWarning"), world.status["warnings"]) == (("True", "EvaluationsLate"), answers[-1])
    world.serve(rounds=5)
    world.settle()
    assert (world.said("TrainingWarning"), "warnings" in world.status) == (("False", "Recovered"), False)
    assert len(warnings(world)) == 2


def report_ready(world: World, reason: str) -> None:
    next(iter(world.clients.values()))["status"]["conditions"][1] |= {"status": "False", "reason": reason}
    world.settle(agents=False)


def test_the_lasting_cause_of_a_dead_silo_has_an_event() -> None:
    world = training()
    for reason in ("Pending", "PodNotAdmitted", "PodNotAdmitted"):
        report_ready(world, reason)
    assert [message for _, message in warnings(world)] == ["hospital-a: Pending", "hospital-a: PodNotAdmitted"]


# ---- the end


def test_the_server_stays_for_a_silo_that_is_offline_and_the_others_are_let_go() -> None:
    world = training()
    world.keeps_little = True
    world.serve("Complete", 3, reason="RoundsDone")
    world.settle()
    assert world.status["completionTime"] == timestamp(NOW)
    for client in list(world.clients.values())[1:]:
        client["status"]["finalModel"] = {"round": 3}
    world.server, world.silent_since = None, NOW  # even if it is being restarted
    world.now += 3 * HOUR / 10
    world.settle(agents=False)
    assert world.replicas == 1
    assert world.desired() == {**dict.fromkeys(SILOS, "Finished"), "hospital-a": "Running"}
    turn = world.plan().turn
    assert turn is not None
    assert [silo for silo in SILOS if turn.runs_in(silo)] == ["hospital-a"]
    world.now += 31
    world.settle(agents=False)
    assert (world.replicas, set(world.desired().values())) == (0, {"Finished"})
    assert warnings(world) == []


@pytest.mark.parametrize(("outage", "stage"), [(1079, "Admitted"), (1081, "Waiting")])
def test_a_job_keeps_its_turn_for_one_patience(outage: int, stage: str) -> None:
    gpu = {"a": frozenset({"nvidia.com/gpu"})}
    request = Request("one", (0.0, "", "one"), gpu, admitted=True, begun=True, patience=1080)
    rival = Turn(Request("two", (1.0, "", "two"), gpu, lacks=gpu), "Blocked")
    queue = JobQueue({"one": Turn(request, "Admitted", since=NOW), "two": rival})
    assert next_turn(request, queue, NOW + outage).stage == stage


def test_a_scripts_round_is_one_word_and_only_the_console_calls_its_total_a_cap() -> None:
    world = World(app={"image": "a/b", "script": "train.py"}, rounds={"total": 50})
    world.settle()
    assert world.status["round"]["progress"] == "0/50"
    world.serve("Training", 2, secondsToDeadline=HOUR, secondsToEnd=48 * HOUR)
    world.settle()
    assert "2 of at most 50 rounds" in job_screen.headline(world.obj)
    assert world.status["round"]["progress"] == "2/50"
    assert world.status["round"]["expectedEnd"] == timestamp(NOW + 48 * HOUR)
    assert job_screen.times_left(world.obj, NOW).endswith("unless it stops early")
    world.serve("Complete", 5)
    world.settle()
    assert world.status["round"]["progress"] == "5/5"
