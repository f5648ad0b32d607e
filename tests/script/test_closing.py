"""The closing round that a script gets without asking for it."""

import json
from pathlib import Path
from typing import Any

import pytest

import umbel

from .study import Study, outcomes, result

pytestmark = pytest.mark.process

# The weight counts the epochs. Silo n has the loss n (1 + (weight - 2)²), so the pooled one is lowest after epoch 2: 2.
LOOP = """
import os, sys
import numpy as np
from umbel import script

n = int(sys.argv[1][-1]) if sys.argv[1][-1].isdigit() else 1
model = {"w": np.zeros(1)}
best = {"loss": np.inf}
returned = {}

def die_once():
    if os.path.exists(sys.argv[1] + "/dies"):
        os.remove(sys.argv[1] + "/dies")
        os._exit(9)

for epoch in script.rounds(range(4), model, examples=50, keep=[best]):
    model["w"] += 1
    script.exchange()
    loss = script.report(20, loss=n * (1 + (model["w"][0] - 2) ** 2))["loss"]
    if loss < best["loss"]:
        best.update(loss=loss, w=model["w"].copy())
"""
RESTORE = "model['w'][:] = best['w']"
MASKS = {"privacy": {"secureAggregation": "Everyone"}}
WITHOUT_CLOSING = {"strategy": {"name": "FedAvgM", "parameters": {"momentum": 0.0}}}
WITH_TEST_SILO = ["silo-1", {"name": "silo-2", "dataset": "silo-2", "role": "Evaluate"}, "silo-3"]


def make_study(folder: Path, ending: str) -> Study:
    study = Study(folder, [1, 2, 3])
    (study.folder / "train.py").write_text(f"{LOOP}{ending}\nnp.savez('result.npz', w=model['w'], **returned)")
    return study


def read_record(run: umbel.Run) -> dict[str, Any]:
    return json.loads((run.path / "model.record.json").read_text())


@pytest.mark.parametrize(
    ("command", "spec", "committed"),
    [
        pytest.param("simulate", {}, 5, marks=pytest.mark.essential),
        ("simulate", {"rounds": 4}, 5),
        ("run", {"rounds": 4}, 5),
        ("run", {"rounds": {"stopWhen": {"metric": "loss", "plateau": {"patience": 1}}}, **MASKS}, 4),
    ],
    ids=["without a cap", "at the cap", "at the cap of a real job", "with masks after stopWhen"],
)
def test_the_restored_model_is_the_jobs_with_its_metrics(
    tmp_path: Path, command: str, spec: dict[str, Any], committed: int
) -> None:
    run = getattr(make_study(tmp_path, RESTORE), command)("train.py", "{data}", **spec)
    assert (run.outcome, run.model["w"].item()) == ("Complete", pytest.approx(2))
    assert outcomes(run) == ["Committed"] * committed
    assert read_record(run)["metrics"]["evaluate"] == pytest.approx({"loss": 2})
    assert not run.warnings


def test_the_gain_compares_the_restored_models(tmp_path: Path) -> None:
    """Alone, each silo restores the same weight, so a gain other than 0 would involve the last model."""
    results = {"bySilo": True, "compareWith": ["Alone"]}
    run = make_study(tmp_path, RESTORE).simulate("train.py", "{data}", rounds=4, results=results)
    (gain,) = read_record(run)["gains"]
    assert (gain["silos"], gain["difference"]) == (3, pytest.approx(0))


@pytest.mark.parametrize("total", [4, 9])
def test_a_final_report_measures_the_restored_model_also_in_a_test_silo(tmp_path: Path, total: int) -> None:
    study = make_study(tmp_path, f"{RESTORE}; returned = script.report(20, test_loss=n * model['w'][0])")
    run = study.simulate(
        "train.py", "{data}", rounds=total, metrics=[{"name": "test_loss", "mean": True}], silos=WITH_TEST_SILO
    )
    assert result(run.path / "silos/silo-1")["test_loss"] == pytest.approx((1 + 3) / 2 * 2)
    assert read_record(run)["metrics"]["evaluate"] == pytest.approx({"loss": 2, "test_loss": 4})
    closing = json.loads(next(run.path.rglob("history.jsonl")).read_text().splitlines()[-1])
    assert closing["external"]["metrics"]["test_loss"] == pytest.approx(2 * 2)


def test_a_restart_after_the_loop_keeps_the_restored_model_and_its_metrics(tmp_path: Path) -> None:
    study = make_study(tmp_path, f"die_once(); {RESTORE}")
    study.mark("silo-1", "dies")
    run = study.run("train.py", "{data}", rounds=4)
    assert (run.outcome, run.model["w"].item()) == ("Complete", pytest.approx(2))
    assert read_record(run)["metrics"]["evaluate"] == pytest.approx({"loss": 2})


@pytest.mark.parametrize(
    ("ending", "spec", "weight", "is_warned"),
    [
        ("model['w'] += n", {}, 4, True),
        ("model['w'] += n", MASKS, 4 + 2, False),
        ("model['w'] = model['w'].astype('float16')", {}, 4, False),
        ("model['w'] = model['w'].astype('float16')", MASKS, 4, False),
    ],
    ids=["fine-tuned", "fine-tuned under masks", "cast", "cast under masks"],
)
def test_other_changes_are_not_refused(
    tmp_path: Path, ending: str, spec: dict[str, Any], weight: float, is_warned: bool
) -> None:
    run = make_study(tmp_path, ending).simulate("train.py", "{data}", **spec)
    assert (run.outcome, run.model["w"].item()) == ("Complete", pytest.approx(weight))
    assert len(outcomes(run)) == (4 if weight == 4 else 5)
    assert ("has changed its weights" in " ".join(run.warnings)) == is_warned


@pytest.mark.parametrize(("command", "before"), [("simulate", ""), ("run", "die_once(); ")])
def test_restored_weights_in_half_precision_are_the_jobs_model(tmp_path: Path, command: str, before: str) -> None:
    study = make_study(tmp_path, f"{before}{RESTORE}; model['w'] = model['w'].astype('float16')")
    study.mark("silo-1", "dies")
    file = study.folder / "train.py"
    file.write_text(file.read_text().replace('"] += 1', '"] += 1.1'))  # which the cast has to round
    run = getattr(study, command)("train.py", "{data}", rounds={"quorum": 3})
    assert (run.outcome, run.model["w"].item()) == ("Complete", pytest.approx(2.2, rel=1e-3))
    assert read_record(run)["metrics"]["evaluate"] == pytest.approx({"loss": 2 * (1 + 0.2**2)})


def test_the_work_before_a_break_is_sent(tmp_path: Path) -> None:
    study = make_study(tmp_path, "")
    file = study.folder / "train.py"
    file.write_text(
        file.read_text().replace("    script.exchange()", "    if epoch == 2: break\n    script.exchange()")
    )
    assert study.simulate("train.py", "{data}").model["w"].item() == pytest.approx(3)


def test_a_strategy_without_a_closing_round_needs_the_server_to_keep_the_best_model(tmp_path: Path) -> None:
    study = make_study(tmp_path, RESTORE)
    run = study.simulate("train.py", "{data}", **WITHOUT_CLOSING)
    assert (run.outcome, run.code, run.model["w"].item()) == ("Failed", "BestWeightsDropped", pytest.approx(4))
    run = study.simulate("train.py", "{data}", model={"keep": {"metric": "loss"}}, **WITHOUT_CLOSING)
    assert run.outcome == "Complete"


@pytest.mark.parametrize(
    ("ending", "spec", "code"),
    [
        (RESTORE, WITHOUT_CLOSING, "BestWeightsDropped"),
        ("model['w'] += n; script.exchange()", WITHOUT_CLOSING, "ClosingRoundUnsupported"),
        ("list(script.rounds(range(1), model, examples=50))", {}, "SecondLoop"),
        ("script.report(20, recall=0.5)", {"metrics": ["recall"]}, "MetricNotPooled"),
    ],
)
def test_a_real_job_that_fails_after_its_loop_keeps_its_last_model(
    tmp_path: Path, ending: str, spec: dict[str, Any], code: str
) -> None:
    run = make_study(tmp_path, ending).run("train.py", "{data}", **spec)
    assert (run.outcome, run.code, run.model["w"].item()) == ("Failed", code, pytest.approx(4))


def test_scripts_that_choose_different_epochs_fail_the_job(tmp_path: Path) -> None:
    study = make_study(tmp_path, RESTORE)
    file = study.folder / "train.py"
    file.write_text(file.read_text().replace('loss < best["loss"]', "epoch + 1 == n"))
    run = study.simulate("train.py", "{data}", rounds={"quorum": 2})
    assert (run.outcome, run.model["w"].item()) == ("Failed", pytest.approx(4))


@pytest.mark.parametrize(("step", "code"), [("0", "ConstantReplaced"), ("0.5", None)])
def test_an_array_from_the_data_is_refused_unless_it_is_trained(tmp_path: Path, step: str, code: str | None) -> None:
    study = make_study(tmp_path, "")
    source = LOOP.replace("np.zeros(1)}", "np.zeros(1), 'mean': np.full(1, 10.0 * n)}")
    (study.folder / "train.py").write_text(source.replace('"] += 1', f'"] += 1; model["mean"] += {step}'))
    assert (study.simulate("train.py", "{data}").code or None) == code
