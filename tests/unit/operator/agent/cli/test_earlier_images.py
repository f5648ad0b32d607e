"""What a silo's administrator learns about earlier images of a job without a registry, and the mail from cron."""

import json
import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from unit.operator.agent.asking import AskingSilo
from unit.operator.agent.at_work import until
from unit.operator.agent.reviewing import CLIENT, ReviewingSilo

from umbel.errors import CliError
from umbel.status import reasons
from umbel_operator.agent.audit.approved_images import ImageAnswer, approved_beside, find_denial

REPOSITORY = "registry.example.org:5000/fl/study"
FIRST, SECOND, THIRD = (f"{REPOSITORY}@sha256:{digit * 64}" for digit in "123")
ANOTHER = "Another image of this repository was approved by "


@pytest.fixture
async def silo(tmp_path: Path) -> AsyncIterator[ReviewingSilo]:
    silo = ReviewingSilo(tmp_path)
    async with silo.running():
        await silo.answer_and_forget("approve", "first", FIRST)
        yield silo


def test_the_latest_answer_to_each_image_of_the_repository_counts() -> None:
    answers = [
        ImageAnswer(image, "", verdict, "ada", f"2026-01-0{day}T00:00:00Z")
        for day, image, verdict in [
            (3, SECOND, "Approved"),
            (1, FIRST, "Denied"),
            (2, FIRST.replace("@", ":v1@"), "Approved"),
            (4, THIRD, "Approved"),
            (5, THIRD, "Denied"),
            (6, f"{REPOSITORY}:latest", "Approved"),
            (7, FIRST.replace("study", "other"), "Approved"),
        ]
    ]
    assert approved_beside(THIRD, answers) == [answers[0], answers[2]]


async def test_pending_and_the_page_name_the_command(silo: ReviewingSilo) -> None:
    await silo.ask("second", SECOND)
    for text in (await silo.command("pending"), await silo.command("show", "second")):
        assert ANOTHER in text
        assert "`umbel agent diff second-x`" in " ".join(text.split())


async def test_an_approver_who_cannot_read_the_audit_record_is_told_too(
    silo: ReviewingSilo, monkeypatch: pytest.MonkeyPatch
) -> None:
    await silo.ask("second", SECOND)
    monkeypatch.setattr("umbel_operator.cli.agent.agent_approvals.read_record_if_allowed", lambda _: None)
    assert ANOTHER in await silo.command("pending")


async def test_a_denied_image_is_nothing_to_compare_with(silo: ReviewingSilo) -> None:
    await silo.answer_and_forget("deny", "again", FIRST)
    await silo.ask("second", SECOND)
    assert ANOTHER not in await silo.command("pending")
    with pytest.raises(CliError, match=r"nothing has been reviewed.* --against registry.example.org:5000/fl/umbel-cl"):
        await silo.command("diff", "second")


async def test_after_a_request_for_changes_the_denied_image_is_offered(silo: ReviewingSilo) -> None:
    reviewed, corrected = (image.replace("study", "new") for image in (SECOND, THIRD))
    await silo.ask("second", reviewed)
    await silo.command("deny", "second", "--until-changed")
    await silo.reaches("second", reasons.DENIED)
    assert "--against" not in await silo.command("pending", "--all")

    await silo.change_image("second", corrected)
    offer = f"`umbel agent diff second-x --against {reviewed}`"
    assert offer in await silo.command("pending")
    with pytest.raises(CliError, match=re.escape(offer)):
        await silo.command("diff", "second")


async def test_the_denied_image_is_recognized_when_it_returns(
    silo: ReviewingSilo, monkeypatch: pytest.MonkeyPatch
) -> None:
    same = "This is the same image that was denied by "
    await silo.ask("second", SECOND)
    assert same not in await silo.command("pending")
    await silo.command("deny", "second", "--until-changed")
    await silo.reaches("second", reasons.DENIED)
    silo.submit("second", uid="again", app={"image": SECOND, "client": CLIENT})
    await until(lambda: silo.requests()["second-x"].uid == "again")
    monkeypatch.setattr("umbel_operator.cli.agent.agent_diff._compare", lambda *_, **__: [])  # needs a registry
    for command in (["pending"], ["show", "second"], ["diff", "second"]):
        assert same in await silo.command(*command)
    monkeypatch.setattr("umbel_operator.cli.agent.agent_approvals.read_record_if_allowed", lambda _: None)
    assert same in await silo.command("pending"), "for an approver who may not read the audit record"
    await silo.change_image("second", THIRD)
    assert same not in await silo.command("pending")


async def test_an_approval_does_not_cover_the_image_to_which_its_job_was_changed(silo: ReviewingSilo) -> None:
    await silo.ask("second", SECOND)
    await silo.command("approve", "second")
    await silo.reaches("second", reasons.POLICY_ALLOWS)
    await silo.change_image("second", THIRD)
    await until(lambda: silo.events("second")[-1] == "refused")
    assert ANOTHER in await silo.command("pending")


async def test_the_same_image_needs_no_registry(silo: ReviewingSilo) -> None:
    await silo.ask("second", FIRST, client="other:app")
    assert "This image was approved by " in await silo.command("pending")
    first_line, second_line = (await silo.command("diff", "second")).splitlines()
    assert first_line.startswith("The job's image was approved by ")
    assert second_line.endswith("client:app -> other:app")


async def test_no_registry_is_asked_that_the_site_file_does_not_allow(silo: ReviewingSilo) -> None:
    await silo.ask("second", SECOND)
    silo.with_containers.write_text(silo.with_containers.read_text().replace('"*"', '"elsewhere.example.org/*"'))
    with pytest.raises(CliError, match=r"policy\.images does not allow it"):
        await silo.command("diff", "second")


async def test_a_site_that_runs_its_own_code_has_no_image_to_review(silo: ReviewingSilo) -> None:
    await silo.ask("second", SECOND)
    assert ANOTHER not in await AskingSilo.command(silo, "pending")
    with pytest.raises(CliError, match=r"does not run the job's image.*; review that code instead"):
        await AskingSilo.command(silo, "diff", "second")


async def test_cron_hears_of_each_new_request_once_and_that_counts_as_no_look(silo: ReviewingSilo) -> None:
    assert await silo.command("pending", "--new") == ""
    await silo.ask("second", SECOND)
    assert "second-x" in await silo.command("pending", "--new")
    await silo.command("pending")
    assert await silo.command("pending", "--new") == ""

    await silo.change_image("second", THIRD)
    assert "second-x" in await silo.command("pending", "--new")
    with pytest.raises(CliError, match="has changed since"):
        await silo.command("approve", "second")


async def test_json_has_the_digest_to_approve_and_counts_as_no_look(silo: ReviewingSilo) -> None:
    async def pending(*options: str) -> list[dict[str, str]]:
        return list(json.loads(await silo.command("pending", "--json", *options))["requests"])

    assert await pending() == await pending("--new") == []
    await silo.ask("second", SECOND)
    await silo.command("pending")
    await silo.change_image("second", THIRD)
    (request,) = await pending()
    assert (request["job"], request["status"], request["image"]) == ("second", "Waiting", THIRD)
    assert (await pending("--new"), await pending("--new")) == ([request], [])
    with pytest.raises(CliError, match="has changed since"):
        await silo.command("approve", "second")
    await silo.command("approve", request["name"], "--digest", request["digest"])
    assert await pending() == []


async def test_json_lists_refused_jobs_only_for_readers_of_the_audit_record(
    silo: ReviewingSilo, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert json.loads(await silo.command("pending", "--json"))["refused"] == []
    monkeypatch.setattr("umbel_operator.cli.agent.agent_approvals.read_record_if_allowed", lambda _: None)
    assert json.loads(await silo.command("pending", "--json"))["refused"] is None


@pytest.mark.parametrize("first_look", [("pending",), ("diff", "second")])
async def test_diff_shows_a_request_that_has_changed(silo: ReviewingSilo, first_look: tuple[str, ...]) -> None:
    await silo.ask("second", FIRST)
    assert "has changed since" not in await silo.command(*first_look)
    silo.change("second", activeDeadlineSeconds=2000)
    await until(lambda: silo.requests()["second-x"].deadline == 2000)
    with pytest.raises(CliError, match="has changed since"):
        await silo.command("approve", "second")

    assert "for at most 2000 s" in await silo.command("diff", "second")
    assert "has changed since" not in await silo.command("diff", "second")
    assert "approved second-x" in await silo.command("approve", "second")


def test_a_denial_follows_the_digest_into_another_repository() -> None:
    digest = "@sha256:" + "a" * 64
    denial = ImageAnswer(f"registry/study{digest}", "", "Denied", "bob", "2027-01-01T00:00:00Z")
    approval = ImageAnswer(f"registry/copy{digest}", "", "Approved", "ada", "2027-01-02T00:00:00Z")
    by_tag = ImageAnswer("registry/study:1", "", "Denied", "bob", "2027-01-01T00:00:00Z")
    assert find_denial(f"registry/copy{digest}", [denial]) == denial
    assert find_denial(f"registry/copy{digest}", [approval, denial]) is None
    assert find_denial("registry/other:1", [by_tag]) is None
