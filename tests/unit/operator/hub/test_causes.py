"""`umbel status` names the real cause for which a job stands still, and who can remove it."""

from typing import Any

import pytest

from umbel.status import reasons
from umbel.status.categories import Category
from umbel_operator.cli.results import job_screen

from .world import SILOS, World, started

A, B, C, D = SILOS
QUERY_RUNS = {"reason": "Starting", "message": "the silo takes a snapshot of its data"}  # as since 0.7.0
OF_AGENTS = [
    row.name
    for row in reasons.REASONS.values()
    if row.trouble
    and row.category in (Category.QUEUED, Category.REQUEUING, Category.HELD, Category.BLOCKED, Category.CRASHED)
    and not (row.is_mistake or row.trouble.remedy.startswith(reasons.ASK_HUB))
]


def gathering(**reports: dict[str, Any]) -> World:
    """Returns a job that needs every silo. Those with a report, by their last letter, are not connected."""
    world = started(rounds={"total": 3, "updates": 4, "quorum": 4})
    world.keeps_little = True
    for client in world.clients.values():
        report = dict(reports.get(client["spec"]["silo"][-1], {}))
        if report:
            client["status"] |= {"failure": {"reason": report.pop("failure")}} if "failure" in report else {}
            client["status"]["conditions"][1] = {"type": "Ready", "status": "False", **report}
    rows = [{"name": silo, "state": "Starting" if silo[-1] in reports else "Connected"} for silo in SILOS]
    world.serve("Gathering", reason="QuorumNotConnected", message="too few are connected", silos=rows)
    world.settle(agents=False)
    return world


def said(world: World, label: str) -> list[str]:
    return [line[9:] for line in job_screen.lines(world.obj) if line.startswith(f"{label} ")]


def test_a_slow_query_a_wrong_password_and_a_full_quota_are_told_apart() -> None:
    world = gathering(a=QUERY_RUNS, b={"reason": "SnapshotFailed", "failure": "Data"}, c={"reason": "QuotaUsedUp"})
    to_agents_log = "ask the silo's administrator to check the agent's log"
    assert said(world, "warning")[0] == f"{B} could not take a snapshot of its database; {to_agents_log}"
    query, quota = said(world, "silo")
    assert query == f"the database query of {A} is running; wait"
    assert quota.startswith(f"a quota of the cluster in {C} is exhausted; ask the silo's administrator to raise it")
    assert said(world, "next") == [to_agents_log]


@pytest.mark.parametrize(
    ("report", "advice"),
    [
        (QUERY_RUNS, f"the database query of {D} is running; wait"),
        ({"reason": "Pending"}, f"the client in {D} is starting; wait, and if this persists, ask"),
    ],
)
def test_a_healthy_job_that_starts_only_needs_time(report: dict[str, str], advice: str) -> None:
    world = gathering(d=report)
    assert said(world, "next")[0].startswith(advice)
    assert (said(world, "silo"), world.status["silosNotReady"]) == ([], {"Starting": 1})
    assert world.instructions is not None
    assert D in world.instructions.starting, "round 1 waits for it"


@pytest.mark.parametrize("reason", OF_AGENTS)
def test_each_trouble_of_a_silo_leads_to_somebody_who_can_act(reason: str) -> None:
    (advice,) = said(gathering(d={"reason": reason}), "next")
    assert D in advice
    assert "the silo's administrator" in advice
    has_run = reasons.category_of(reason) is Category.CRASHED
    assert "client's log" not in advice or has_run, "a client that never ran has no log"


def test_a_job_that_fails_by_evictions_names_the_resource_after_its_end() -> None:
    world = gathering(d={"reason": "EvictedForDisk", "failure": "Code"})
    assert world.said("SilosFailing") == ("True", "EvictedForDisk")
    rows = [{"name": silo, "state": "Ended", "rounds": "All"} for silo in SILOS]
    world.serve("Failed", 1, reason="TooManyAbandoned", silos=rows)
    world.settle(agents=False)
    world.settle()
    assert any("raise ephemeral-storage" in line for line in said(world, "warning"))


def test_a_reason_of_a_later_release_is_shown_and_not_taken_for_a_start() -> None:
    world = gathering(d={"reason": "MoonIsFull"})
    assert said(world, D) == [f"{D}  Starting   -       MoonIsFull"[9:]]
    assert said(world, "next") == ["ask the administrators of the silos that are not connected"]


def test_the_cause_for_which_a_client_never_ran_outlasts_the_job() -> None:
    world = gathering(b={"reason": "SnapshotFailed", "failure": "Data"}, c={"reason": "ImagePullBackOff"}, d=QUERY_RUNS)
    rows = [{"name": silo, "state": "Ended", "rounds": "All" if silo == A else "None"} for silo in SILOS]
    world.serve("Complete", 3, silos=rows, handedOver=True)
    world.settle(agents=False)
    world.settle()
    snapshot, image, slow = said(world, "warning")[:3]
    assert snapshot.startswith(f"{B} could not take a snapshot of its database, and the job ended without its work")
    assert image.startswith(f"the image cannot be pulled in {C}, and the job ended without its work")
    assert slow.startswith(f"the job ended without {D}: it was still starting")


@pytest.mark.parametrize(
    ("reason", "ending"),
    [
        ("Pending", "it was still starting; to make the job wait for it, raise spec.rounds.quorum"),
        (
            "BudgetUsedUp",
            f"is holding the client's job in {D}, and the job ended without its work; ask the silo's administrator",
        ),
        ("VolumeNotBound", "a volume, and the job ended without its work; ask the silo's administrator"),
    ],
)
def test_advice_after_the_end_is_neither_to_wait_nor_to_read_a_missing_log(reason: str, ending: str) -> None:
    world = gathering(d={"reason": reason})
    rows = [{"name": silo, "state": "Ended", "rounds": "None" if silo == D else "All"} for silo in SILOS]
    world.serve("Complete", 3, silos=rows, handedOver=True)
    world.settle(agents=False)
    assert said(world, "warning")[0].endswith(ending)


def test_an_earlier_failure_does_not_hide_what_stops_a_client_now() -> None:
    world = gathering(d={"reason": "Unschedulable", "failure": "Memory"})
    assert said(world, "warning")[0].startswith(f"{D} ran out of memory")
    assert said(world, "next")[0].startswith(f"there are not enough free resources for the client in {D}")


def test_a_suspension_does_not_turn_a_failed_snapshot_into_unfit_data() -> None:
    world = gathering(d={"reason": "SnapshotFailed", "failure": "Data"})
    world.change(suspend=True)
    for have_agents_answered in (False, True):
        world.settle(agents=have_agents_answered)
        assert "does not fit" not in "".join(said(world, "warning"))


@pytest.mark.parametrize(("rounds", "advice"), [(0, "delete it and apply it again"), (2, "continueFrom: digits")])
def test_a_job_with_rounds_to_recover_is_not_to_be_deleted(rounds: int, advice: str) -> None:
    world = started()
    world.serve("Training", rounds)
    world.settle()
    for restarts in range(3):
        world.ends(2, "umbel: all checkpoints are corrupt", restarts)
    world.settle()
    assert said(world, "next")[0].endswith(advice)


def test_a_deadline_that_passes_without_a_server_says_why_there_was_none() -> None:
    world = World()
    world.settle()
    assert world.pod is not None
    world.pod["status"] = {"containerStatuses": [{"name": "server", "state": {"waiting": {"reason": "ErrImagePull"}}}]}
    world.now += 8 * 86_400
    world.settle()
    assert said(world, "state")[0].endswith("have passed, and the server did not run (ImagePullBackOff)")


@pytest.mark.parametrize(
    ("spec", "outlook"),
    [
        ({"rounds": {"total": 3, "quorum": 4}}, "a round needs 4, so the others cannot continue alone"),
        ({"rounds": None, "app": {"program": "a:b", "client": "a:c", "image": "a/b:1"}}, "a sum needs all of them"),
    ],
)
def test_a_job_that_needs_every_silo_does_not_promise_to_go_on_without_one(spec: dict[str, Any], outlook: str) -> None:
    world = started(**spec)
    rows = [{"name": silo, "state": "Disconnected" if silo == D else "Connected"} for silo in SILOS]
    world.serve("Training", 1, silos=rows)
    world.settle()
    assert said(world, "state")[0].endswith(f"is absent; {outlook}")


def test_a_refusal_names_the_rule_and_whose_it_is() -> None:
    world = started()
    world.answers[C] = "TooLong"
    world.silo(D, allowed_namespaces=("oncology",))
    world.settle()
    assert said(world, "warning")[:2] == [
        f"the site file of {C} does not allow a job to run that long; lower spec.activeDeadlineSeconds",
        f"the hub does not let this namespace use {D}; ask the hub's administrator",
    ]


WAITS = "3 of 4 silos are connected; the job waits for the others for a while, and then continues without them"


@pytest.mark.parametrize(
    ("phase", "state", "message"),
    [
        ("Gathering", "Disconnected", f": the next round is held back: {WAITS}"),
        ("Training", "Disconnected", ": 1 of 4 silos is absent; a round waits for a while, and then continues with"),
        ("Gathering", "Connected", ""),
        ("Training", "Connected", ""),
    ],
)
def test_a_round_that_waits_for_an_absent_silo_says_so(phase: str, state: str, message: str) -> None:
    world = started()
    rows = [{"name": silo, "state": state if silo == D else "Connected"} for silo in SILOS]
    world.serve(phase, 1, reason="WaitingForMembers", message=WAITS, silos=rows)
    world.settle()
    assert job_screen.headline(world.obj).removesuffix(" the others") == f"Training, 1/3 rounds{message}"


def test_silos_that_have_left_with_the_final_model_are_not_absent() -> None:
    world = started()
    world.serve("Releasing", 3, copying=True, silos=[{"name": silo, "state": "Disconnected"} for silo in SILOS])
    world.settle()
    assert job_screen.headline(world.obj) == "Training, 3/3 rounds"
