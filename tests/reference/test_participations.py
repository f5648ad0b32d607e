"""A pool with maxParticipations gives the reference's models and metrics, whatever happens to it.

The setting needs a pool, so it is no axis of `cases`, whose jobs have silos.
"""

from contextlib import closing
from pathlib import Path

import pytest
from reference import problem
from reference.cases import AXES, Case, draw
from reference.comparing import assert_model, no_waiting_for_the_disk  # noqa: F401 - a fixture
from reference.deployment import Deployment
from reference.numpy_federation import Federation

from umbel.privacy.participation_count import ParticipationCount, TaskId
from umbel.rounds import actions as do
from umbel.rounds.members.pool_membership import PoolMembership

BOUND = 5


class PoolCase(Case):
    """Six devices have 30 participations. Three rounds and their evaluations need 18, and a repeat three more."""

    max_participations = BOUND
    updates = 3
    total = 3

    def manifest(self):
        manifest = super().manifest()
        spec = manifest["spec"]
        del spec["silos"]
        spec["pool"] = {"name": "phones"}
        spec["rounds"]["overSelection"] = 1
        spec["privacy"]["differentialPrivacy"]["maxParticipations"] = BOUND
        return manifest


class PoolOfAnyNames(PoolMembership):
    def is_member(self, silo: str) -> bool:
        return True


class PoolDeployment(Deployment):
    def __init__(self, case: Case, folder: Path) -> None:
        self.counted: set[tuple[str, TaskId]] = set()
        super().__init__(case, folder)

    def membership(self) -> PoolMembership:
        return PoolOfAnyNames("phones", updates=self.case.updates, waiting=6, rest=0, seed=0, now=self.now)

    def participations_left(self, name: str) -> int:
        with closing(ParticipationCount(self.folder / name, self.uid)) as count:
            return count.remaining(BOUND)

    def act(self, action: do.Action) -> None:
        super().act(action)
        if not isinstance(action, do.SendTask):
            return
        task = TaskId(self.epoch, action.evaluation, action.round, action.attempt)
        if (action.silo, task) not in self.counted:
            self.counted.add((action.silo, task))
            with closing(ParticipationCount(self.folder / action.silo, self.uid)) as count:
                assert count.charge(task, BOUND), "the server has invited a spent device"


CASES = [
    *(PoolCase(noise="Member", event=event) for event in AXES["event"]),
    *draw({"algorithm": ("FedAdam", "FedProx"), "codec": ("Int8", "Int4", "TopK"), "noise": ("Member",)}, PoolCase),
]


@pytest.mark.parametrize("case", CASES, ids=str)
def test_a_bounded_pool_gives_the_result_of_the_reference(case: Case, tmp_path: Path) -> None:
    played = PoolDeployment(case, tmp_path)
    played.run()
    assert (played.end.outcome, len(played.rounds), played.happened) == ("Complete", case.total, True)
    wanted = Federation(case, played.rounds, played.noise.normal)
    for version, model in enumerate(wanted.models):
        assert_model(played.layout.views(played.broadcasts[version]), model.weights)
    records = [record for record in played.board.rounds if record["outcome"] == "Committed"]
    for record, (_, accuracy) in zip(records, wanted.metrics, strict=True):
        assert record["evaluate"]["accuracy"] == pytest.approx(accuracy, rel=2e-4)
    assert records[-1]["epsilon"] == pytest.approx(problem.EPSILON)
