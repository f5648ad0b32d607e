"""A private job warns while the noise leaves none of its metrics with a value."""

from unit.rounds.play import Play, job, last

from umbel.rounds import actions as do
from umbel.rounds.events import Evaluated


def play_round(play: Play, lost: tuple[str, ...], **metrics: float) -> dict[str, str]:
    """Returns the warnings after one more round."""
    play.updates(*last(play.done, do.OpenRound).cohort)
    play.committed()
    opened = last(play.done, do.OpenEvaluation)
    play.evaluate(*opened.cohort)
    play.tell(Evaluated(opened.round, metrics, lost_in_noise=lost))
    return dict(play.engine.view(play.now).warnings)


def test_the_warning_follows_the_last_evaluation_and_outlasts_a_restart() -> None:
    play = Play(job(rounds={"total": 3}))
    play.join_all()
    assert list(play_round(play, ("loss", "recall"))) == ["MetricWithheld"]
    assert not play_round(play, ("recall",), loss=0.5)
    warnings = play_round(play, ("loss", "recall"))
    assert "loss, recall: the noise" in warnings["MetricWithheld"]
    play = play.restart()
    assert play.engine.view(play.now).warnings == warnings
