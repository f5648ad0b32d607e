"""Plays rounds that take long, with a silo that stays away."""

from unit.rounds.play import Play, job, last

from umbel.rounds import actions as do

TIMEOUT = 10_000
PATIENCE = 1_000


def long_rounds(total: int = 10, rounds: dict | None = None, **spec) -> Play:
    return Play(job(rounds={"timeoutSeconds": TIMEOUT, "total": total, **(rounds or {})}, **spec))


def warned(play: Play) -> dict[str, str]:
    return dict(play.engine.view(play.now).warnings)


def evaluate_and_release(play: Play) -> None:
    play.committed()
    play.evaluate(*last(play.done, do.OpenEvaluation).cohort)
    play.evaluated()


def round_without_s3(play: Play) -> None:
    play.updates("s0", "s1", "s2")
    if play.phase == "Training":
        play.wait(TIMEOUT)
    evaluate_and_release(play)
