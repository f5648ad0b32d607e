"""spec.evaluation.initial in the round engine."""

from typing import Any

import pytest
from unit.rounds.play import Play, job, last, of, only

from umbel.manifest.changes import changed_since, state_settings
from umbel.privacy.terms import JobTerms, noise_of
from umbel.rounds import actions as do
from umbel.rounds.events import Evaluated
from umbel.rounds.initial_evaluation import InitialEvaluation

SILOS = ("s0", "s1", "s2", "s3")
ASKED = {"initial": True}
ACCURACY = [{"name": "accuracy", "min": 0, "max": 1, "better": "Higher"}]
NOISE = {"differentialPrivacy": {"unit": "Member", "epsilon": 2, "delta": 1e-5, "clip": 1}}


def evaluate_initial(released: dict[str, float], **spec: Any) -> Play:
    play = Play(job(evaluation=ASKED, **spec))
    play.join_all()
    play.evaluate(*SILOS)
    assert not of(play.done, do.OpenRound)
    play.evaluated(**released)
    return play


def warnings(play: Play) -> list[str]:
    return list(play.engine.view(play.now).warnings)


def test_it_comes_once_before_round_1_and_outlasts_a_restart() -> None:
    play = evaluate_initial({"loss": 1.0})
    assert only(play.done, do.OpenEvaluation).round == 0
    assert all(task.exact for task in of(play.done, do.SendTask))
    play = play.restart()
    assert only(play.join_all(), do.OpenRound).round == 1
    play.whole_round(loss=2.0)
    play.whole_round(loss=2.0)
    assert warnings(play) == ["WorseThanInitial"]


@pytest.mark.parametrize(("loss", "expected"), [(0.5, []), (1.2, []), (1.3, ["WorseThanInitial"])])
def test_a_last_model_that_is_a_quarter_worse_gets_a_warning(loss: float, expected: list[str]) -> None:
    play = evaluate_initial({"loss": 1.0})
    play.whole_round(loss=5.0)
    play.whole_round(loss=loss)
    assert (play.phase, warnings(play)) == ("Complete", expected)


def test_a_running_job_warns_until_it_recovers_and_does_not_end_for_it() -> None:
    play = evaluate_initial({"loss": 0.01}, rounds={"total": 20, "stopWhen": {"metric": "loss", "atMost": 0.01}})
    warned = []
    for loss in [1.0] * 12 + [0.011]:
        play.whole_round(loss=loss)
        warned.append(bool(warnings(play)))
    assert warned == [False] * 2 + [True] * 10 + [False]
    assert play.phase == "Training"


def test_other_silos_can_explain_a_doubled_loss() -> None:
    play = evaluate_initial({"loss": 1.0}, rounds={"total": 1})
    play.updates(*SILOS)
    play.committed()
    play.evaluate(*SILOS[1:])
    play.decline("s0", evaluation=True)
    play.evaluated(loss=2.0)
    assert (play.phase, warnings(play)) == ("Complete", [])


def test_without_a_loss_the_metric_of_keep_is_compared() -> None:
    play = evaluate_initial({"accuracy": 0.38}, metrics=ACCURACY, model={"keep": {"metric": "accuracy"}})
    play.whole_round(accuracy=0.2)
    play.whole_round(accuracy=0.16)
    assert warnings(play) == ["WorseThanInitial"]


@pytest.mark.parametrize(
    ("declared", "first", "later", "noise", "warns"),
    [
        (ACCURACY[0], 0.88, 0.21, 0.03, True),
        (ACCURACY[0], 0.88, 0.21, 0.2, False),
        (ACCURACY[0], 1.0, 0.01, 0, True),
        (ACCURACY[0], 0.88, 0.5, 0, False),
        ({"name": "accuracy", "better": "Higher"}, 0.88, 0.21, 0, True),
        ({"name": "error", "min": 0, "max": 1, "better": "Lower"}, 0.45, 0.95, 0, True),
        ({"name": "error", "min": 0, "max": 1, "better": "Lower"}, 0.9, 0.98, 0, False),
    ],
)
def test_a_collapse_over_other_devices_gets_a_warning_unless_noise_explains_it(
    declared: dict[str, Any], first: float, later: float, noise: float, warns: bool
) -> None:
    name = declared["name"]
    kept = job(evaluation=ASKED, metrics=[declared], model={"keep": {"metric": name}}, privacy=NOISE if noise else {})
    initial = InitialEvaluation.of(kept, Evaluated(0, {name: first}))
    initial.compare(kept, Evaluated(1, {name: later}, noise={name: noise}), silos="")
    assert list(initial.warnings(ended=True)) == ["WorseThanInitial"] * warns


def test_code_that_cannot_do_it_fails_the_job_before_round_1() -> None:
    play = Play(job(evaluation=ASKED))
    play.join_all()
    for silo in SILOS:
        play.decline(silo, evaluation=True, reason="DECLINE_UNSUPPORTED")
    play.evaluated()
    assert last(play.done, do.Finish).message.startswith("spec.evaluation.initial: none of 4 silos can evaluate")
    assert (play.phase, of(play.done, do.OpenRound)) == ("Failed", [])


def test_silos_that_are_too_slow_cost_only_the_initial_metrics() -> None:
    play = Play(job(evaluation=ASKED))
    play.join_all()
    play.wait(120)
    play.evaluated()
    assert (play.phase, warnings(play)) == ("Training", ["NoInitialMetrics"])


def test_only_a_privacy_budget_makes_it_a_term() -> None:
    assert JobTerms.of(job(evaluation=ASKED)).digest == JobTerms.of(job()).digest
    without, asking = (job(privacy=NOISE, metrics=ACCURACY, evaluation=fields) for fields in ({}, ASKED))
    assert (noise_of(without).evaluations, noise_of(asking).evaluations) == (2, 3)
    assert changed_since(state_settings(without), asking) == ["spec.evaluation.initial"]


@pytest.mark.parametrize("eligible", [0, 2])
def test_like_round_1_it_waits_until_a_quorum_is_eligible(eligible: int) -> None:
    play = Play(job(evaluation=ASKED))
    play.join_all()
    play.evaluate(*SILOS[:eligible])
    for silo in SILOS[eligible:]:
        play.decline(silo, evaluation=True, reason="DECLINE_NOT_ELIGIBLE")
    play.wait(3600)
    assert play.reason == "QuorumNotEligible"
    for silo in SILOS[eligible:3]:
        play.declare(silo)
    # A client answers a task that it knows with its earlier reply.
    assert [opened.attempt for opened in of(play.done, do.OpenEvaluation)] == [1, 2]
    play.evaluate(*SILOS[:3])
    assert only(play.done, do.CloseEvaluation).silos == 3
    play.evaluated(loss=1.0)
    assert (play.phase, warnings(play)) == ("Training", [])


def test_it_does_not_wait_for_a_silo_that_the_quorum_can_spare() -> None:
    play = Play(job(evaluation=ASKED))
    play.join_all()
    play.decline("s0", evaluation=True, reason="DECLINE_NOT_ELIGIBLE")
    assert only(play.evaluate(*SILOS[1:]), do.CloseEvaluation).missing == 1


def test_its_repeats_leave_the_privacy_budget_for_the_last_model() -> None:
    """The budget has three evaluations: the initial one, the last one, and one repeat."""
    play = Play(job(privacy=NOISE, metrics=ACCURACY, evaluation=ASKED, rounds={"total": 1}))
    for _ in range(2):
        assert only(play.join_all(), do.OpenEvaluation).round == 0
        play = play.restart()
    play.join_all()
    assert (play.phase, warnings(play)) == ("Training", ["NoInitialMetrics"])
    assert only(play.whole_round(accuracy=0.9), do.OpenEvaluation).round == 1
