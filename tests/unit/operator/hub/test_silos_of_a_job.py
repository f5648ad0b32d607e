"""Which silos take part in a job, and how each of them is reported."""

from collections.abc import Callable

import pytest
from unit.operator.hub.world import SILOS, World, started

from umbel_operator.api import names
from umbel_operator.hub.observed import SiloState
from umbel_operator.hub.planning.plan import Delete, InstructServer

MISSING = "hospital-b"


def missing(world: World) -> None:
    del world.silos[MISSING]


def not_admitted(world: World) -> None:
    world.silo(MISSING, allowed_namespaces=("research",))


def suspended(world: World) -> None:
    world.silo(MISSING, suspended=True)


def refusing(world: World) -> None:
    world.refusing = {MISSING}


def silent(world: World) -> None:
    world.silo(MISSING, alive=False)


@pytest.mark.parametrize(
    ("happen", "message", "member", "desired"),
    [
        (missing, "hospital-b: NoSuchSilo (the hub has no Silo of that name)", False, None),
        (not_admitted, "hospital-b: NotAdmitted (it takes no jobs of namespace default)", False, None),
        (suspended, "hospital-b: SiloSuspended", False, "Suspended"),
        (refusing, "hospital-b: ImageNotAllowed", False, "Running"),
        (silent, "hospital-b: AgentSilent", True, "Running"),
    ],
)
@pytest.mark.parametrize("running", [False, True])
def test_a_silo_that_is_not_ready_is_named(
    running: bool, happen: Callable[[World], None], message: str, member: bool, desired: str | None
) -> None:
    world = started() if running else World()
    happen(world)
    world.settle()
    world.serve()
    world.settle()
    assert world.said("SilosReady") == ("False", "SomeNotReady")
    assert world.condition("SilosReady")["message"] == message
    assert world.status["silos"]["summary"] == "3/4"
    assert world.instructions is not None
    assert (MISSING in world.instructions.members) == member
    assert world.desired().get(MISSING) == desired
    assert len(world.instructions.members) == 3 + member


def test_a_silo_that_has_not_reported_is_a_member() -> None:
    world = World()
    world.settle(agents=False)
    assert world.status["silos"]["summary"] == "0/4"
    assert "hospital-a: NoReport" in world.condition("SilosReady")["message"]


def test_a_silo_that_leaves_the_job_loses_its_client_and_its_membership() -> None:
    world = started(rounds={"total": 3, "updates": 3, "quorum": 3})
    name = next(n for n, client in world.clients.items() if client["spec"]["silo"] == "hospital-d")
    world.change(silos=world.obj["spec"]["silos"][:3])
    plan = world.plan()
    assert Delete("FederatedClient", "umbel-silo-hospital-d", name, f"uid of {name}") in plan.actions
    assert [a.instructions.members for a in plan.actions if isinstance(a, InstructServer)] == [frozenset(SILOS[:3])]
    world.settle()
    assert sorted(world.desired()) == sorted(SILOS[:3])


def test_defaults_follow_the_number_of_silos() -> None:
    world = started(rounds={"total": 3})
    assert (world.instructions.updates, world.instructions.quorum) == (4, 3)
    more = [{"name": f"late-{n}", "dataset": "digits"} for n in range(4)]
    world.change(silos=[*world.obj["spec"]["silos"], *more])
    world.settle()
    assert (world.instructions.updates, world.instructions.quorum) == (8, 6)


def test_a_client_that_is_being_deleted_is_not_deleted_again() -> None:
    world = started()
    for client in world.clients.values():
        if client["spec"]["silo"] == "hospital-d":
            client["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z"
    world.change(silos=world.obj["spec"]["silos"][:3])
    assert not [a for a in world.plan().actions if isinstance(a, Delete)]


def test_at_most_twenty_silos_are_named() -> None:
    many = [f"silo-{n:02}" for n in range(30)]
    world = World(silos=[{"name": name, "dataset": "digits"} for name in many])
    world.silos = {}
    world.settle()
    message = world.condition("SilosReady")["message"]
    assert message.count("NoSuchSilo") <= 20
    assert len(message) <= 1024


# ---- a selector


def selecting(**labels: str) -> World:
    world = World(silos=None, siloSelector={"matchLabels": labels or {"field": "ct"}, "dataset": "digits"})
    for name in SILOS[:3]:
        world.silo(name, labels={"field": "ct"})
    return world


def test_a_selector_chooses_silos_by_labels_and_data_set() -> None:
    world = selecting()
    world.settle()
    assert sorted(world.desired()) == sorted(SILOS[:3])


def test_a_job_waits_for_enough_silos() -> None:
    world = selecting()
    world.silo("hospital-a", datasets=("other",))
    world.settle()
    assert world.said("Progressing") == ("True", "TooFewSilos")
    assert world.condition("Progressing")["message"].startswith("spec.siloSelector matches 2 silos")
    assert world.objects == {}
    world.silo("hospital-a", datasets=("digits",))
    world.settle()
    assert world.replicas == 1


def test_a_selector_is_resolved_once() -> None:
    world = selecting()
    world.settle()
    world.silo("hospital-d", labels={"field": "ct"})
    world.silos["new"] = SiloState("new", {"field": "ct"}, datasets=("digits",), alive=True)
    world.silo("hospital-a", labels={})
    assert world.plan().actions == ()


def test_the_silos_stay_when_the_servers_manifest_is_deleted() -> None:
    world = selecting()
    world.settle()
    world.serve(rounds=1)
    world.settle()
    chosen = world.desired()
    world.silos["new"] = SiloState("new", {"field": "ct"}, datasets=("digits",), alive=True)
    for name in SILOS:
        world.silo(name, labels={})
    del world.objects["ConfigMap", "default", "digits-server"]
    world.settle()
    assert world.desired() == chosen
    assert world.said("Progressing") == ("True", "Training")
    assert ("ConfigMap", "default", "digits-server") in world.objects


def test_a_selected_job_that_ended_stays_ended_without_its_manifest() -> None:
    world = selecting()
    world.settle()
    world.serve("Complete", 3)
    world.settle()
    world.ends(0)
    world.settle()
    del world.objects["ConfigMap", "default", "digits-server"]
    world.silos = {}
    world.settle()
    assert world.has("Complete")


def test_a_suspended_job_with_a_selector() -> None:
    world = selecting(field="none")
    world.change(suspend=True)
    world.settle()
    assert world.said("Progressing") == ("False", "Suspended")
    assert world.said("Suspended") == ("True", "Suspended")


def test_a_selector_is_resolved_when_the_job_starts_not_while_it_is_suspended() -> None:
    world = selecting()
    world.change(suspend=True)
    world.settle()
    assert world.objects == {}
    world.silo("hospital-d", labels={"field": "ct"})
    world.change(suspend=False)
    world.settle()
    assert sorted(world.desired()) == sorted(SILOS)


def test_a_failed_job_with_a_selector_stays_failed() -> None:
    world = selecting(field="none")
    world.change(rounds={"total": 3, "updates": 1, "quorum": 3})
    world.settle()
    assert world.said("Failed") == ("True", "InvalidSpec")
    world.change(rounds={"total": 3, "updates": 3, "quorum": 3})
    world.settle()
    assert world.has("Failed")


def test_a_wait_for_silos_does_not_use_up_the_deadline() -> None:
    world = selecting(field="pet")
    world.change(activeDeadlineSeconds=100)
    world.settle()
    world.now += 1000
    for name in SILOS:
        world.silo(name, labels={"field": "pet"})
    world.settle()
    assert not world.has("Failed")


def test_a_clients_name_depends_on_everything_that_identifies_its_job() -> None:
    assert len({names.client("d", ns, job, silo) for ns in "ab" for job in "ab" for silo in "ab"}) == 8
    assert names.client("umbel.local", "default", "digits", "hospital-a").startswith("digits-")


def test_a_job_for_devices_has_a_server_and_no_clients() -> None:
    spec = {"silos": [], "pool": {"name": "phones"}, "rounds": {"updates": 200}, "privacy": {"minCohort": 100}}
    world = World(**spec)
    world.settle()
    world.serve()
    world.settle()
    assert world.clients == {}
    assert world.condition("SilosReady")["message"] == "devices of pool phones take part"
    assert world.instructions is not None
    assert (world.instructions.members, world.instructions.updates) == (frozenset(), 200)


def test_selected_silos_get_the_selectors_resources() -> None:
    world, limits = selecting(), {"nvidia.com/gpu": "1"}
    world.change(siloSelector={"matchLabels": {"field": "ct"}, "dataset": "digits", "resources": {"limits": limits}})
    world.settle()
    clients = world.clients.values()
    assert [client["spec"]["resources"]["limits"] for client in clients] == [limits] * 3
