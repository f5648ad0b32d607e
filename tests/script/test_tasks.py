"""One silo's script under the tasks that deadlines, repeated attempts and restarts bring. The test is the server."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from umbel.client.storage.checkpoints import repeats_epoch
from umbel.common.contracts.client_pause import PAUSE_VARIABLE
from umbel.sdk.api import Done

from .script_client import Alone, Steps
from .study import Study

pytestmark = pytest.mark.process


@pytest.fixture
def study(tmp_path: Path) -> Study:
    return Study(tmp_path, [0])


@pytest.fixture
def silos(study: Study, tmp_path: Path) -> Iterator[Any]:
    started: list[Alone] = []

    def start_silo(args: str = "") -> Alone:
        started.append(Alone(study, tmp_path / f"state-{len(started)}", args))
        return started[-1]

    yield start_silo
    for silo in started:
        silo.client.close()


def test_a_repeated_attempt_goes_on_and_trains_nothing_twice(study: Study, silos: Any) -> None:
    silo = silos()
    for _ in range(4):
        assert silo.train(commit=False, share=0.25) == Steps(done=1, planned=4)
        # As under masks, where it has to be the same update.
        assert silo.train(commit=False, most_steps=1) == Steps(done=1, planned=4)
        assert silo.train(commit=False, share=0.5) == Steps(done=3, planned=4)
        assert silo.train(commit=False) == silo.train() == Steps(done=4, planned=4)
        silo.evaluate()
        silo.evaluate()
    assert silo.model.tolist() == study.alone("linear.py", "--data", "{data}")["w"].tolist()
    with pytest.raises(Done):
        silo.train()


@pytest.mark.parametrize("args", ["--rate=1.2 --best", "--epochs=8 --every=2"])
def test_a_restart_at_any_point_changes_nothing(silos: Any, args: str) -> None:
    steady, restarted = silos(args), silos(args)
    for silo, restart in ((steady, lambda: None), (restarted, restarted.client.close)):
        for share in (1.0, 0.25, 1.0, 1.0):
            silo.train(share=share)
            # Even rounds restart before their evaluation, and odd ones after it.
            if silo.round % 2 == 0:
                restart()
            silo.evaluate()
            if silo.round % 2 == 1:
                restart()
        if "--best" in args:
            silo.train()
            restart()
        with pytest.raises(Done):
            silo.train()
    assert restarted.model.tolist() == steady.model.tolist()


def test_a_server_that_goes_back_a_round_gets_that_round_again(silos: Any) -> None:
    silo = silos()
    silo.train()
    silo.evaluate()
    earlier = silo.model, silo.state, silo.round, silo.published
    silo.train()
    silo.evaluate()
    second = silo.model.tolist()
    silo.model, silo.state, silo.round, silo.published = earlier
    silo.train()
    assert silo.model.tolist() == second


@pytest.mark.parametrize(("loop", "repeats"), [("script.steps([0, 1])", False), ("[0, 1]", True)])
def test_a_client_that_may_pause_notes_whether_a_restart_repeats_the_epoch(
    study: Study, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, loop: str, repeats: bool
) -> None:
    monkeypatch.setenv(PAUSE_VARIABLE, "600")
    (study.folder / "counting.py").write_text(
        "import numpy\nfrom umbel import script\nmodel = {'w': numpy.zeros(3)}\n"
        f"for _ in script.rounds(range(2), model, examples=9):\n    for _ in {loop}:\n        model['w'] += 1\n"
    )
    silo = Alone(study, tmp_path / "state", script="counting.py")
    with contextlib.closing(silo.client):
        silo.train()
    assert repeats_epoch(tmp_path / "state") is repeats
