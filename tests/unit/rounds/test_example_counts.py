"""The warning that a silo's number of examples has changed."""

import pytest
from unit.rounds.play import Play, job


def after_one_round() -> Play:
    play = Play(job(rounds={"total": 4}))
    play.join_all()
    play.whole_round(loss=1.0)
    return play


def warning(play: Play) -> str:
    return play.engine.view(play.now).warnings.get("ExamplesChanged", "")


def test_it_counts_the_silos_and_lasts_until_the_job_is_complete() -> None:
    play = after_one_round()
    assert not warning(play)
    play.declare("s0", 15)
    play.declare("s1", 5)  # the total stays
    play.whole_round(loss=1.0)
    play.whole_round(loss=1.0)
    assert "at least 2 of the silos" in warning(play)
    play = play.restart()
    play.join_all()
    play.whole_round(loss=1.0)
    assert play.phase == "Complete"
    assert "at least 2 of the silos" in warning(play)


@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize(("examples", "warns"), [(10, False), (11, True)])
def test_a_change_while_the_server_was_down_is_noticed(examples: int, warns: bool, is_late: bool) -> None:
    play = after_one_round().restart()
    play.join("s1", "s2", "s3")
    while is_late and play.phase != "Training":
        play.wait(10)
    play.join("s0", examples=examples)
    play.whole_round(loss=1.0)
    play.whole_round(loss=1.0)
    assert bool(warning(play)) == warns
