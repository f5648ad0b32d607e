"""How long a job waits for approvals, and what it needs for its turn."""

import pytest
from manifests import silo_entries

from umbel_operator.api.conditions import timestamp
from umbel_operator.hub.observed import SiloState

from .world import NOW, SILOS, World

HOUR = 3600
GPU = "nvidia.com/gpu"


def test_a_silo_that_is_added_later_has_the_whole_time_for_its_approval() -> None:
    first, later = SILOS[-1], "hospital-e"
    world = World(approvalWaitSeconds=10 * HOUR)
    world.answers = dict.fromkeys((first, later), "ApprovalPending")
    world.settle()
    world.now += 6 * HOUR
    world.silos[later] = SiloState(later, datasets=("digits",), alive=True)
    world.change(silos=silo_entries((*SILOS, later), "digits"))
    world.settle()

    world.now = NOW + 11 * HOUR
    world.settle()
    assert world.said("Admitted") == ("False", "WaitingForApproval")
    assert f"until {timestamp(NOW + 16 * HOUR)}" in world.condition("Admitted")["message"]

    world.now = NOW + 16 * HOUR
    world.settle()
    assert world.said("Admitted")[0] == "True"


@pytest.mark.parametrize(("amount", "needs"), [("1", {GPU}), ("0", set()), (0, set())])
def test_a_job_that_asks_for_zero_gpus_does_not_queue_for_them(amount: str | int, needs: set[str]) -> None:
    world = World(silos=[{"name": name, "dataset": "digits", "resources": {"limits": {GPU: amount}}} for name in SILOS])
    world.settle()
    assert world.one_pass().turn.request.needs == dict.fromkeys(SILOS, needs)


def test_a_shorter_wait_is_not_advised_if_the_quorum_is_out_of_reach() -> None:
    world = World(rounds={"total": 3, "updates": 4, "quorum": 4})
    world.answers = {SILOS[0]: "ApprovalPending", SILOS[1]: "UnknownDataset"}
    world.settle()
    assert world.condition("Admitted")["message"].endswith("even then, a round needs 4 silos, and only 3 can take part")


def test_a_silo_that_has_not_reported_does_not_count_as_approved() -> None:
    world = World(rounds={"total": 3, "updates": 4, "quorum": 4})
    world.silos[SILOS[0]] = SiloState(SILOS[0], datasets=("digits",), alive=None)
    world.answers = {SILOS[1]: "ApprovalPending"}
    world.settle()
    assert world.condition("Admitted")["message"].endswith("a round needs 4 silos, and 2 have approved")
