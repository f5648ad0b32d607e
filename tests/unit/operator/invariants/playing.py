"""Plays one scripted story against the real reconcile loops."""

from collections.abc import Callable
from typing import Any

from .stories import CLOCKED, Story
from .virtual import run

NAME = "digits"


def play(work: Callable[[Story], Any]) -> None:
    async def played() -> None:
        story = Story()
        await work(story)
        await story.hub.kill()

    run(played(), *CLOCKED)


async def until(story: Story, true: Callable[[], Any], seconds: int = 300) -> None:
    for _ in range(seconds):
        if true():
            return
        await story.passes(1)
    raise AssertionError(story.job(NAME))
