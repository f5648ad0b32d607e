"""A NumPy script's first update and its end, in a played silo."""

import contextlib
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from umbel.script.loop_run import LoopRun
from umbel.sdk.api import WrongResult

from .played_silo import ClosingSilo

pytestmark = pytest.mark.essential


def train(silo: ClosingSilo, model: dict[str, Any], ending: str = "") -> LoopRun:
    """Adds 1 to ``w`` in each of three epochs."""
    run = LoopRun(silo)  # type: ignore[arg-type]
    with contextlib.suppress(OSError):
        for epoch in run.rounds(range(3), model, 10, [], 1):
            model["w"] += 1
            run.exchange({})
            run.report(10, {"loss": 1.0})
            if epoch == 1 and ending == "break":
                break
            if epoch == 1 and ending == "error":
                model["w"] -= 1  # as when a script tests its best weights in each epoch
                raise OSError
    return run


@pytest.mark.parametrize("first_weight", [0.0, 0.3], ids=["same weights", "other weights"])
def test_an_untrained_tensor_is_refused_before_any_update(tmp_path: Path, first_weight: float) -> None:
    """The means are those of standardized columns, which no statistic tells from two random draws."""
    own, of_sample = np.random.default_rng(0).normal(size=(2, 100))
    silo = ClosingSilo(tmp_path, {"mean": of_sample, "w": np.zeros(1)})
    with pytest.raises(WrongResult, match=r"\('mean'\)") as raised:
        train(silo, {"mean": own, "w": np.full(1, first_weight)})
    assert (raised.value.code.name, silo.steps) == ("ConstantReplaced", [])


def test_a_trained_tensor_is_only_initialized(tmp_path: Path) -> None:
    silo = ClosingSilo(tmp_path, {"table": np.ones(2), "w": np.zeros(1)})
    train(silo, {"table": np.ones(2), "w": np.full(1, 0.3)})
    assert silo.model["w"].item() == 3


@pytest.mark.parametrize(
    ("ending", "final", "has_masks", "expected"),
    [
        ("", 1, False, 1),
        ("break", 1, False, 1),
        ("error", 1, False, None),
        ("", 3, False, None),
        ("", 0.5, False, None),
        ("", 0.5, True, 0.5),
    ],
    ids=["restored", "restored after a break", "error in the loop", "unchanged", "fine-tuned", "under masks"],
)
def test_an_error_after_the_loop_does_not_cost_the_closing_round(
    tmp_path: Path, ending: str, final: float, has_masks: bool, expected: float | None
) -> None:
    silo, model = ClosingSilo(tmp_path, {"w": np.zeros(1)}, has_masks=has_masks), {"w": np.zeros(1)}
    run = train(silo, model, ending)
    model["w"][:] = final
    run.end_after_error(OSError())
    assert (silo.model["w"].item() if silo.closings else None) == expected


@pytest.mark.parametrize("asks", [False, True])
def test_a_closing_update_says_whether_the_script_has_asked_for_it(tmp_path: Path, asks: bool) -> None:
    silo = ClosingSilo(tmp_path, {"w": np.zeros(1)})
    run = train(silo, {"w": np.zeros(1)})
    if asks:
        run.exchange({})
    run.report(10, {"loss": 1.0})
    assert [update.closing.unasked for update in silo.closings] == [not asks]


def test_a_finished_job_that_takes_no_closing_update_gets_none(tmp_path: Path) -> None:
    silo, model = ClosingSilo(tmp_path, {"w": np.zeros(1)}, total=3, may_close=False), {"w": np.zeros(1)}
    run = train(silo, model)
    model["w"][:] = 1
    run.exchange({})
    assert (len(silo.closings), silo.model["w"].item()) == (0, 3)
