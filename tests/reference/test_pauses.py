"""Silos that pause whenever they may give the reference's models and metrics.

`policy.pauseAfterSeconds` is a silo's setting and not the job's, so it is no axis of `cases`.
"""

from collections import Counter
from pathlib import Path

import pytest
from reference.cases import Case, draw
from reference.comparing import check, no_waiting_for_the_disk  # noqa: F401 - a fixture
from reference.deployment import Deployment

from umbel.rounds import actions as do
from umbel.rounds import events as ev


class PausingDeployment(Deployment):
    """An idle silo asks for a pause. Once the job has work for it, it starts again with only its files."""

    def __init__(self, case: Case, folder: Path) -> None:
        self.session_of: dict[str, int] = {}
        self.pauses: Counter[str] = Counter()
        super().__init__(case, folder)

    def connect(self, name: str, *, restart: bool = False) -> None:
        self.session_of[name] = next(self.sessions) + 1  # the number that the base class takes next
        super().connect(name, restart=restart)

    def act(self, action: do.Action) -> None:
        super().act(action)
        if isinstance(action, do.EndSession) and action.reason == "PAUSED":
            self.pauses[action.silo] += 1

    def proceed(self) -> None:
        engine = self.core.engine
        for name in sorted(engine.paused - engine.list_paused_without_work()):
            self.connect(name, restart=True)
        super().proceed()
        for name in sorted(self.silos.keys() - self.tasks.keys() - engine.paused):
            self.core.handle(ev.PauseAsked(name, self.session_of[name]))


AXES = {
    "algorithm": ("FedAvg", "FedAdam", "SCAFFOLD", "Ditto"),
    "codec": ("None", "Int8", "TopK"),
    "private": (False, True),
    "keep": (False, True),
}


@pytest.mark.parametrize("case", draw(AXES), ids=str)
def test_pausing_silos_give_the_result_of_the_reference(case: Case, tmp_path: Path) -> None:
    played = check(case, tmp_path, kinds=(PausingDeployment,))
    assert max(played.pauses.values()) >= case.total
