"""Each job that was allowed gets an entry for its end, and no decision after it."""

from dataclasses import replace
from pathlib import Path

import pytest
from unit.operator.agent.asking import AskingSilo
from unit.operator.agent.at_work import said, until
from unit.operator.agent.private_jobs import PLAIN
from unit.operator.agent.quick_answers import ALLOWED, PENDING, fast  # noqa: F401 - a fixture

from umbel.privacy.terms import JobTerms

PROGRAM = replace(PLAIN, program="own:program")


async def approved(silo: AskingSilo, terms: JobTerms | None = None) -> None:
    silo.submit("a", terms)
    await silo.asks_about("a")
    await silo.command("approve", "a")
    await silo.reaches("a", ALLOWED)


@pytest.mark.parametrize("terms", [None, PROGRAM])
async def test_a_job_ends_once_and_a_new_installation_decides_nothing(tmp_path: Path, terms: JobTerms | None) -> None:
    silo = AskingSilo(tmp_path)
    async with silo.running():
        await approved(silo, terms)
        silo.change("a", desiredState="Finished")
        await silo.decided("a")
    finished, logged = said(silo.hub, "Finished", "a-x"), len(silo.log)
    for document in silo.state.glob("approvals/*.json"):  # as uninstalling does
        document.unlink()
    async with silo.running():
        assert await silo.decided("a") == [ALLOWED]
    assert silo.events("a") == ["refused", "answered", "allowed", "ended"]
    assert (said(silo.hub, "Finished", "a-x"), len(silo.log), silo.requests()) == (finished, logged, {})
    assert "It has ended" in " ".join((await silo.command("show", "a")).split())


async def test_a_job_that_ends_without_approval_stays_so_under_a_later_series(tmp_path: Path) -> None:
    silo = AskingSilo(tmp_path)
    async with silo.running():
        for job in "ab":
            silo.submit(job)
        await silo.asks_about("a", "b")
        silo.change("a", desiredState="Finished")
        await silo.command("approve", "b", "--jobs=5")
        await silo.reaches("b", ALLOWED)
        assert await silo.decided("a") == [PENDING]
    assert silo.events("a") == ["refused"]


async def test_a_job_that_is_replaced_while_the_agent_is_stopped_gets_its_end(tmp_path: Path) -> None:
    silo = AskingSilo(tmp_path)
    async with silo.running():
        await approved(silo)
    silo.submit("a", uid="another")
    async with silo.running():
        await until(lambda: "ended" in silo.events("a"))
        await silo.decided("a")
    assert silo.events("a") == ["refused", "answered", "allowed", "ended", "refused"]
