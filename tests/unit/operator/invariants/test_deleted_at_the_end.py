"""A job that is deleted just after its end keeps its model. The hub's real loops run against an API server in
memory."""

import asyncio
from typing import Any

from umbel_operator.cli.results import volumes
from umbel_operator.hub.admin import Unreachable

from .operator_loops import Hub
from .playing import NAME, play, until
from .stories import Story


async def training_job(story: Story) -> str:
    """Submits a job and waits for its first round. Returns its uid."""
    story.submit(NAME, None)
    await until(story, lambda: any(t.rounds == 1 for t in story.cluster.volumes.values()))
    job = story.job(NAME)
    assert job is not None
    return str(job["metadata"]["uid"])


async def next_operator_finds_the_model(story: Story, uid: str) -> None:
    """Starts an operator, which releases the job that is being deleted."""
    story.hub = Hub(story.api, story.admin)
    await until(story, lambda: story.job(NAME) is None)
    found = await story.model_of(NAME, uid)
    assert isinstance(found, volumes.ModelVolume), found


def test_a_job_that_ended_while_no_operator_ran_keeps_its_model_when_it_is_deleted() -> None:
    """The server has ended with status 0, and the kubelet starts it again after its pause."""

    async def work(story: Story) -> None:
        uid = await training_job(story)
        await story.hub.kill()
        (training,) = story.cluster.volumes.values()
        for _ in range(200):
            await asyncio.sleep(1)
            story.cluster.tick()
            if training.released and all(p.runs is None for p in story.cluster.processes.values()):
                break
        assert training.phase == "Complete"
        story.api.delete_now(("FederatedJob", "default", NAME))
        await next_operator_finds_the_model(story, uid)

    play(work)


def test_silos_get_the_model_of_a_deleted_job_whose_last_edit_was_refused() -> None:
    async def work(story: Story) -> None:
        uid = await training_job(story)
        story.edit(NAME, rounds={"total": 3, "updates": 1, "quorum": 3})
        await until(story, lambda: uid in story.complete)
        story.api.delete_now(("FederatedJob", "default", NAME))
        await until(story, lambda: story.job(NAME) is None)
        (training,) = story.cluster.volumes.values()
        assert training.released, "its silos had no time to take it"

    play(work)


def test_one_missed_answer_does_not_lose_the_model_of_a_deleted_job() -> None:
    """The operator starts, and the server of a job that is being deleted does not answer at the first call."""

    async def work(story: Story) -> None:
        uid = await training_job(story)
        await story.hub.kill()
        (training,) = story.cluster.volumes.values()
        while training.phase != "Complete":
            await asyncio.sleep(1)
            story.cluster.tick()
        story.api.delete_now(("FederatedJob", "default", NAME))
        answers, asked = story.admin.status, []

        async def status(*of: str) -> Any:
            asked.append(of)
            if len(asked) == 1:
                raise Unreachable("a timeout")
            return await answers(*of)

        story.admin.status = status  # type: ignore[method-assign]
        await next_operator_finds_the_model(story, uid)

    play(work)


def test_a_job_whose_admin_port_is_blocked_for_good_ends_and_keeps_its_model() -> None:
    async def blocked(*_: str) -> Any:
        raise Unreachable("a timeout")

    async def work(story: Story) -> None:
        uid = await training_job(story)
        story.admin.status = blocked  # type: ignore[method-assign]
        await until(story, lambda: uid in story.complete and not story.cluster.processes, 320)
        story.api.delete_now(("FederatedJob", "default", NAME))
        await until(story, lambda: story.job(NAME) is None)
        found = await story.model_of(NAME, uid)
        assert isinstance(found, volumes.ModelVolume), found
        assert found.round is None, "it must be read from the volume"

    play(work)
