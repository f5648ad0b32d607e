"""What a job's status says about approvals and about each silo, and what `umbel status` makes of it."""

import json
from typing import Any

import pytest

from umbel.status import silos as silo_rows
from umbel_operator.api.conditions import find
from umbel_operator.cli.results import job_screen
from umbel_operator.hub.cache.trim import trimmed
from umbel_operator.hub.planning.admission import ANSWER_SECONDS
from umbel_operator.hub.planning.plan import SetStatus

from .world import SILOS, World, started

Object = dict[str, Any]
LAST = SILOS[-1]
DAY = 86_400
FAILING = {"name": LAST, "state": "Connected", "failure": "Code", "exception": "KeyError in client.py, line 12"}


def undecided(reason: str = "ApprovalPending", **spec: Any) -> World:
    """Returns a job whose last silo gives this answer, and whose server has started once."""
    world = World(**spec)
    world.answers[LAST], world.signs = reason, True
    world.settle()
    world.serve("Gathering", reason="WaitingForMemberList")
    world.settle()
    return world


def denied(reason: str) -> Object:
    return {"state": "Denied", "reason": reason, "problem": reason, "category": "Denied"}


def rows(world: World) -> dict[str, Object]:
    return {row["name"]: {k: v for k, v in row.items() if k != "name"} for row in world.status["silos"]["rows"]}


def all_with(**fields: str) -> list[Object]:
    return [{"name": silo, **fields} for silo in SILOS]


def screen(world: World, **options: Any) -> str:
    return "\n".join(job_screen.lines(world.obj, **options))


def certified(world: World) -> set[str]:
    return {client["spec"]["silo"] for client in world.clients.values() if "certificate" in client["spec"]}


def test_while_an_approval_is_pending_nothing_runs_and_the_deadline_rests() -> None:
    world = undecided(activeDeadlineSeconds=60)
    world.now += DAY - 1
    world.settle()
    assert world.said("Progressing") == ("True", "WaitingForApproval")
    assert (world.replicas, set(world.desired().values()), certified(world)) == (0, {"Suspended"}, set())
    assert "startTime" not in world.status
    assert [row["state"] for row in rows(world).values()] == ["Approved"] * 3 + ["ApprovalPending"]
    assert world.status["silosNotReady"] == {"ApprovalPending": 1}
    assert [event.type for event in world.events if event.reason == "WaitingForApproval"] == ["Normal"]
    assert f"waits for the approval of {LAST} until" in screen(world)


def test_a_server_that_cannot_start_is_found_before_anybody_approves() -> None:
    world = World()
    world.answers[LAST] = "ApprovalPending"
    world.settle()
    for restarts in range(3):
        world.ends(2, "umbel: spec.app.client: no such module", restarts)
        world.settle()
    assert world.said("Failed") == ("True", "ServerMisconfigured")


@pytest.mark.parametrize("ending", ["approval", "denial", "time", "edit"])
def test_the_wait_ends(ending: str) -> None:
    world = undecided()
    world.now += DAY if ending == "time" else 10
    if ending == "edit":
        world.change(approvalWaitSeconds=10)
    elif ending != "time":
        world.answers = {LAST: "Denied"} if ending == "denial" else {}
    world.settle()
    assert world.said("Admitted") == ("True", "Admitted")
    assert (world.replicas, set(world.desired().values())) == (1, {"Running"})
    assert certified(world) >= set(SILOS[:3])


@pytest.mark.parametrize(
    "spec",
    [{"privacy": {"secureAggregation": "Everyone"}}, {"app": {"image": "a/b", "client": "a:b", "program": "a:c"}}],
)
def test_a_job_that_needs_every_silo_keeps_waiting(spec: Object) -> None:
    world = undecided(rounds=None, **spec)
    world.now += 30 * DAY
    world.settle()
    assert world.said("Progressing") == ("True", "WaitingForApproval")


def test_without_a_wait_the_clients_start_at_once() -> None:
    world = undecided(approvalWaitSeconds=0)
    assert world.instructions is not None
    assert world.instructions.members == set(SILOS[:3])


def test_no_client_starts_before_every_live_agent_has_answered_or_has_had_the_time() -> None:
    world = World()
    world.signs = True
    world.settle(agents=False)
    assert not certified(world)
    world.now += ANSWER_SECONDS
    world.settle(agents=False)
    assert certified(world) == set(SILOS)


def test_a_job_that_ends_without_a_silo_says_so_for_good() -> None:
    """The server is of an earlier release, and reports no rows."""
    world = undecided(approvalWaitSeconds=0)
    world.serve("Complete", 3, reason="AllRoundsCommitted")
    world.settle()
    world.ends(0)
    world.answers.clear()
    world.settle()
    assert rows(world) == {silo: {"state": "Ended"} for silo in SILOS[:3]} | {
        LAST: {"state": "ApprovalPending", "rounds": "None"}
    }
    assert f"the job ended without {LAST}" in world.condition("SilosMissing")["message"]
    assert [event.type for event in world.events if event.reason == "SilosMissing"] == ["Warning"]
    assert world.status["silos"]["summary"] == "3/4"


def test_a_failure_that_the_server_sees_gives_a_condition_and_an_event_until_it_stops() -> None:
    world = started()
    world.serve(rounds=3, silos=[*all_with(state="Connected")[:3], FAILING])
    world.settle()
    assert world.said("SilosFailing") == ("True", "CodeFailed")
    assert [event.type for event in world.events if event.reason == "SilosFailing"] == ["Warning"]
    assert f"{LAST}  Connected  -       Code: KeyError in client.py, line 12" in screen(world)
    world.serve(rounds=4, silos=all_with(state="Connected"))
    world.settle()
    assert world.said("SilosFailing") == ("False", "Recovered")
    assert set(map(json.dumps, rows(world).values())) == {'{"state": "Connected"}'}


def test_the_rows_outlast_the_server() -> None:
    world = started()
    well = {"state": "Ended", "rounds": "All"}
    world.serve("Complete", 3, silos=[*all_with(**well)[:3], FAILING | {"state": "Ended", "rounds": "None"}])
    world.settle()
    at_the_end = rows(world)
    world.ends(0)
    world.settle()
    assert rows(world) == at_the_end
    assert [row.rounds for row in silo_rows.read_all(world.status)] == ["All"] * 3 + ["None"], (
        "as the report reads them"
    )
    assert (at_the_end[SILOS[0]], at_the_end[LAST]["failure"], world.replicas) == (well, "Code", 0)


@pytest.mark.parametrize(("answer", "failure"), [("ImageNotAllowed", "Policy"), ("Denied", None)])
def test_a_refusal_by_policy_is_a_failure_and_a_denial_is_a_decision(answer: str, failure: str | None) -> None:
    row = rows(undecided(answer))[LAST]
    assert (row["state"], row.get("failure")) == ("Denied", failure)


@pytest.mark.parametrize(
    ("answer", "cause", "advice"),
    [
        ("Denied", "too many silos have denied", job_screen.AFTER_DENIALS),
        ("DeniedEarlier", "too many silos have denied", "lift the denial"),
        ("ClientNotAllowed", "too few silos allow", "ask the silo's administrator to allow it"),
    ],
)
@pytest.mark.parametrize(("denials", "stuck"), [(1, False), (2, True), (4, True)])
def test_a_job_that_denials_leave_without_a_quorum_says_so(
    answer: str, cause: str, advice: str, denials: int, stuck: bool
) -> None:
    world = started()
    world.answers = dict.fromkeys(SILOS[:denials], answer)
    world.serve("Gathering", message="0 members are connected")
    world.settle()
    assert world.said("Progressing") == ("True", "WaitingForSilos")
    shown = screen(world)
    assert (f"{cause} the job: it needs 3, and has {4 - denials} left" in shown) == stuck
    assert shown.endswith(advice) or not stuck
    assert ("connected" in shown) != stuck


@pytest.mark.parametrize(
    ("answers", "cause"),
    [
        (["ChangesRequested"], "0 members are connected"),  # the other three are a quorum
        (["ChangesRequested", "ChangesRequested"], "silos have requested changes to the job: it needs 3, and has 2"),
        (["ChangesRequested", "Denied"], "silos have requested changes to the job: it needs 3, and has 2"),
        (["ChangesRequested", "Denied", "Denied"], "too many silos have denied the job: it needs 3, and has 1"),
    ],
)
def test_a_change_request_is_shown_with_the_next_command(answers: list[str], cause: str) -> None:
    world = started()
    world.answers = dict(zip(SILOS, answers, strict=False))
    world.serve("Gathering", message="0 members are connected")
    world.settle()
    assert rows(world)[SILOS[0]] == denied("ChangesRequested")
    assert world.condition("Progressing")["message"].startswith(cause)
    warning = next(job_screen.warnings(world.obj))
    assert warning.startswith(f"changes to the job were requested in {SILOS[0]}")
    assert warning.endswith("`umbel submit FOLDER --replace`")
    assert screen(world).endswith("`umbel submit FOLDER --replace`") != ("denied" in cause)
    assert ("delete" in screen(world)) == ("denied" in cause)


def test_an_earlier_denial_is_a_warning_before_the_job_ends() -> None:
    world = started()
    world.answers = {LAST: "DeniedEarlier"}
    world.settle()
    assert rows(world)[LAST] == denied("DeniedEarlier")
    assert list(job_screen.warnings(world.obj))[:1] == [
        f"an earlier version of the job was denied in {LAST}, and that still applies; "
        "ask the silo's administrator to lift the denial"
    ]
    (client,) = (client for client in world.clients.values() if client["spec"]["silo"] == LAST)
    assert "earlier version" in trimmed(client)["status"]["conditions"][0]["message"]


def test_a_lost_state_is_not_called_a_denial() -> None:
    world = started()
    world.answers = dict.fromkeys(SILOS, "StateLost")
    world.serve("Gathering", message="0 members are connected")
    world.settle()
    assert "denied the job" not in screen(world)
    assert screen(world).endswith("start a new job")


def test_silos_that_the_hub_has_suspended_have_denied_nothing() -> None:
    world = started()
    for silo in SILOS[:2]:
        world.silo(silo, suspended=True)
    world.serve("Gathering", message="2 members are connected")
    world.settle()
    assert world.condition("Progressing")["message"] == "2 members are connected"


def test_the_author_of_a_refused_script_learns_the_rule() -> None:
    world = undecided("ClientNotAllowed", app={"image": "a/b", "script": "train.py"}, rounds=None)
    assert "policy.scripts" in screen(world)
    assert "policy.scripts" not in screen(undecided("ClientNotAllowed"))


def test_what_an_agent_reports_is_bounded_and_stays_text() -> None:
    world = started()
    client = next(client for client in world.clients.values() if client["spec"]["silo"] == LAST)
    client["status"]["failure"] = {"reason": "Memory", "exception": "\x1b[2J\nnext     rm -rf" + "x" * 999}
    world.keeps_little = True
    world.settle(agents=False)
    assert world.said("SilosFailing") == ("True", "OutOfMemory")
    assert len(rows(world)[LAST]["exception"]) <= 200
    assert all(line.isprintable() for line in screen(world).splitlines())
    assert screen(world).count("\nnext") == 1


def test_the_screen_shows_learning_and_puts_problems_first_among_many_silos() -> None:
    world = started()
    curve = [{"round": 1, "evaluate": {"loss": 2.25}}, {"round": 3, "evaluate": {"loss": 0.5}}]
    world.serve(rounds=3, curve=curve, metrics={"evaluate": {"loss": 0.5}, "train": {"loss": 0.4}})
    world.settle()
    world.obj["status"]["silos"]["rows"] = [{"name": f"s{n}", "state": "Connected"} for n in range(999)] + [FAILING]
    shown = screen(world)
    assert "Training, 3/3 rounds" in shown
    assert "loss 0.5, from 2.25 in round 1 (evaluation)" in shown
    assert shown.splitlines()[5].startswith(LAST)
    assert "and 990 Connected" in shown
    assert len(shown.splitlines()) <= 24
    assert len(screen(world, all_silos=True).splitlines()) > 1000


def test_a_mistyped_dataset_or_silo_is_the_authors_mistake_before_round_1() -> None:
    world = undecided("UnknownDataset")
    del world.silos[SILOS[0]]
    world.settle()
    assert world.said("SilosMissing") == ("True", "CannotTakePart")
    first, second, *_ = job_screen.warnings(world.obj)
    assert f"no silo named {SILOS[0]}; the job's author must" in first
    assert f"a dataset that does not exist in {LAST}; the job's author must" in second
    assert "denied" not in screen(world).lower()


def test_an_agent_of_an_unsupported_release_needs_an_upgrade() -> None:
    world = World()
    world.silo(LAST, version="0.4.0")
    world.settle()
    assert f"the agent of {LAST} is too old for the hub, or newer than it; an administrator must upgrade" in screen(
        world
    )


def test_a_suspended_silo_has_not_denied_the_job() -> None:
    world = started()
    world.silo(LAST, suspended=True)
    world.settle()
    assert rows(world)[LAST]["state"] == "Suspended"


@pytest.mark.parametrize(("state", "advises"), [("Starting", True), ("Connected", False)])
def test_silos_that_load_their_data_have_no_problem_with_the_network(state: str, advises: bool) -> None:
    world = started()
    world.serve("Gathering", silos=all_with(state=state))
    world.settle()
    assert ("check that they can reach" in screen(world)) == advises


def test_a_connected_silo_is_ready_although_its_agent_still_reports_a_pending_pod() -> None:
    world = started()
    world.serve("Training", 1, silos=[*all_with(state="Connected")[:-1], {"name": LAST, "state": "Starting"}])
    for client in world.clients.values():
        client["status"]["conditions"][-1] = {"type": "Ready", "status": "False", "reason": "Pending"}
    (written,) = (action.status for action in world.plan().actions if isinstance(action, SetStatus))
    assert written["silos"]["summary"] == "3/4"
    assert find(written["conditions"], "SilosReady")["message"] == f"{LAST}: Pending"


def test_a_job_that_ends_before_the_agent_misses_the_gpu_has_the_warning() -> None:
    world = started()
    silos = all_with(state="Ended", rounds="All")
    silos[-1]["reason"] = "GpuNotVisible"
    world.serve("Complete", 3, silos=silos)
    world.settle()
    assert world.said("Complete")[0] == "True"
    assert f"the client in {LAST} did not see the GPU" in screen(world)


@pytest.mark.parametrize("is_repaired", [False, True])
def test_a_client_without_its_gpu_is_a_warning_until_it_sees_one(is_repaired: bool) -> None:
    world = started()
    world.serve("Training", 1, silos=all_with(state="Connected"))
    (client,) = (client for client in world.clients.values() if client["spec"]["silo"] == LAST)
    client["status"]["conditions"][-1] = {
        "type": "Ready",
        "status": "True",
        "reason": "GpuNotVisible",
        "category": "Running",
    }
    world.settle(agents=False)
    warning = f"the client in {LAST} did not see the GPU"
    assert rows(world)[LAST] == {"state": "Connected", "reason": "GpuNotVisible", "category": "Running"}
    assert warning in screen(world)

    world.settle(agents=is_repaired)
    world.serve("Complete", 3, silos=all_with(state="Ended", rounds="All"))
    world.settle()
    assert world.said("Complete")[0] == "True"
    assert (warning in screen(world)) != is_repaired


def test_a_refused_device_is_named_from_the_manifest() -> None:
    limits = {"cpu": "2", "umbel.dev/tasks": "2", "amd.com/gpu": "0", "nvidia.com/mig-1g.10gb": "8"}
    silos = [{"name": silo, "dataset": "ct", "resources": {"limits": limits}} for silo in SILOS]
    world = undecided("DeviceNotAllowed", silos=silos)
    named = f"the job requests nvidia.com/mig-1g.10gb in {LAST}, where each device has to be in pods.ceilings"
    assert named in world.condition("SilosFailing")["message"]
    assert named in screen(world)
