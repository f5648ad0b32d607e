"""When a training is said to have gone wrong, and where that is shown."""

import json
import math
from pathlib import Path

import pytest
from unit.operator.hub.world import federated_job, record, started
from unit.rounds.play import make_outcomes

import umbel
from umbel.job import parse, resolve
from umbel.rounds.early_stopping import EarlyStopping
from umbel.rounds.saved_state import SavedState
from umbel.rounds.warnings import warnings_of
from umbel_operator.cli.results import job_screen


def rise(losses: list[float], silos: str = "", noise: float = 0.0) -> str:
    """``silos``: a letter for each evaluation's set of silos. The server restarts after each."""
    job = resolve(parse(federated_job()))
    stopping = EarlyStopping()
    for number, loss in enumerate(losses):
        stopping.switch_silo_set(silos[number] if silos else "all")
        stopping.note_loss(number + 1, loss, noise)
        stopping.observe(job, {"loss": loss})
        stopping = EarlyStopping.from_json(json.loads(json.dumps(stopping.to_json())))
    return stopping.rise


def test_a_loss_far_above_the_lowest_names_that_round() -> None:
    assert rise([2.0, 0.65, 76, 2.32]) == "the last loss, 2.32, is far above the lowest, 0.65 in round 2"
    assert "in round 2" in rise([2.0, 0.65, math.inf])
    assert "in round 2" in rise([2.0, 0.5, 0.1, 1.5], "aaba")
    assert "in round 2" in rise([2.0, 0.5, 0.4, 9.0], "aabc")
    assert "lowest in round 1" in rise([2.0, *[2.3] * 9])
    assert "in round 3" in rise([1.0, 0.5, 0.2, 3.0, 3.0, 3.0], "aaaabb"), "a silo has dropped out since"
    assert "in round 3" in rise([50, 0.2, 0.1, 2.3])


def test_a_healthy_loss_is_not_remarked() -> None:
    assert not rise([2.0, 0.5, 9.0, 0.6]), "it has recovered"
    assert not rise([2.0, 0.001, 0.004]), "it is near zero"
    assert not rise([1.0, 0.5, 0.2, 0.6], "aaab"), "a harder silo has joined"
    assert not rise([-1.0, -5.0, -4.0])
    assert not rise([2.0, 0.1, 1.0], "aba"), "easier silos have evaluated in between"
    assert not rise([2.0, 0.1, 0.6], noise=0.2)


@pytest.mark.parametrize(
    ("rule", "partial", "kinds"),
    [
        ("AsIs", [1, 2, 2, 2, 1], []),
        ("AsIs", [4, 4, 0, 4, 4], []),
        ("AsIs", [0, 3, 3, 4, 0], ["TimeoutTooShort"]),
        ("Rescale", [3, 0], []),
        ("Rescale", [4, 0], ["Extrapolated"]),
    ],
)
def test_updates_of_four_silos_that_were_cut_short(rule: str, partial: list[int], kinds: list[str]) -> None:
    job = resolve(parse(federated_job(rounds={"partialUpdates": rule})))
    saved = SavedState()
    for count in partial:
        saved.commit(attempt=1, planned=[], outcomes=make_outcomes(invited=4, full=4 - count, partial=count))
        saved = SavedState.from_json(saved.to_json())
    assert list(warnings_of(job, saved.partial_work, saved.stopping, timeout=100, ended=False)) == kinds
    at_the_end = warnings_of(job, saved.partial_work, saved.stopping, timeout=100, ended=True)
    assert at_the_end["UpdatesCutShort"] == f"{sum(partial)} of {4 * len(partial)} updates were cut short"


def test_the_hub_says_it_once_and_for_good() -> None:
    world = started()
    for phase in ("Training", "Complete"):
        world.serve(phase, 1, history=[record(1, full=1, partial=3)], warnings={"TimeoutTooShort": "raise it"})
        world.settle()
    world.ends(0)
    world.settle()
    assert [event.type for event in world.events if event.reason == "TrainingWarning"] == ["Warning"]
    shown = list(job_screen.lines(world.obj))
    assert "warning  raise it" in shown
    assert "updates  3 of 4 cut short in the last 1 round" in shown


WORSENING = """
import numpy as np
import umbel

class App(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        for _ in ctx.steps(range(4)):
            pass
        return umbel.Update({"w": parameters["w"] + 1})

    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(20, {"loss": 1 + (parameters["w"][0] - 2) ** 2})

app = App()
"""


@pytest.mark.parametrize("command", ["simulate", pytest.param("run", marks=pytest.mark.process)])
def test_the_console_and_the_report_say_it(command: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "worsening.py").write_text(WORSENING)
    rounds = {"total": 5, "timeoutSeconds": 600}
    (tmp_path / "job.yaml").write_text(json.dumps(federated_job(app={"client": "worsening:app"}, rounds=rounds)))
    slow = {"device": {"seconds": 1000, "spread": 0}} if command == "simulate" else {}
    run = getattr(umbel, command)(tmp_path / "job.yaml", out=tmp_path / "run", **slow)
    console = "".join(capsys.readouterr())
    warnings = ["the last loss, 10, is far above the lowest, 1 in round 2; set spec.model.keep"]
    if slow:
        assert "4/4 updates (4 cut short)" in console
        warnings += ["spec.rounds.timeoutSeconds: 600 is too short", "20 of 20 updates were cut short"]
    for warning in warnings:
        assert console.count(warning) == run.report.read_text().count(warning) == 1


def test_a_comparison_names_the_run(tmp_path: Path) -> None:
    (tmp_path / "worsening.py").write_text(WORSENING)
    (tmp_path / "job.yaml").write_text(json.dumps(federated_job(app={"client": "worsening:app"}, rounds={"total": 5})))
    compared = umbel.compare(tmp_path / "job.yaml", seeds=2, out=tmp_path / "out", quiet=True)
    assert "seed 2: the last loss, 10, is far above" in (compared.path / "comparison.html").read_text()


@pytest.mark.parametrize("first_round", [1, 3, 99])
def test_a_deciding_metric_that_no_silo_reports(
    first_round: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    code = WORSENING.replace('{"loss": 1 +', f'{{"error" if ctx.round >= {first_round} else "loss": 1 +')
    (tmp_path / f"from_{first_round}.py").write_text(code)
    job = federated_job(
        app={"client": f"from_{first_round}:app"},
        metrics=[{"name": "error", "better": "Lower", "mean": True}],
        model={"keep": {"metric": "error"}},
        rounds={"total": 3, "stopWhen": {"metric": "error", "atMost": 0}},
    )
    (tmp_path / "job.yaml").write_text(json.dumps(job))
    run = umbel.simulate(tmp_path / "job.yaml", out=tmp_path / "run")
    console = "".join(capsys.readouterr())
    for setting in ("spec.model.keep", "spec.rounds.stopWhen"):
        warning = f"{setting} has no effect, because no evaluation has had a value for error"
        assert (warning in console, warning in "".join(run.warnings)) == (first_round > 1, first_round > 3)
    if first_round > 3:
        with pytest.raises(umbel.UmbelError, match="check that the silos report error"):
            run.export(tmp_path / "export", best=True)
