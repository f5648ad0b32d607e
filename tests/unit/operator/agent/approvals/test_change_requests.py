"""`umbel agent deny --until-changed`, and permanent denials, with the real agent and commands."""

import json
from dataclasses import replace
from pathlib import Path

from unit.operator.agent.asking import AskingSilo
from unit.operator.agent.at_work import until
from unit.operator.agent.silo import client

from umbel_operator.agent.values.answers import answered, answers_text, approval_state, read_answers, until_changed_text
from umbel_operator.agent.values.request import request_of
from umbel_operator.api.conditions import find


async def deny_and_resubmit(silo: AskingSilo, *options: str) -> None:
    """Denies job "a", which is then deleted. Another job is answered before the next version arrives."""
    await silo.command("deny", "a", "--note=logs patient IDs", *options)
    await silo.reaches("a", "Denied")
    assert silo.hub.clients["a-x"]["status"].get("exactReason") == ("ChangesRequested" if options else None)
    silo.hub.remove("a-x")
    silo.submit("b")
    await until(lambda: silo.requests().keys() == {"b-x"})
    await silo.command("deny", "b")
    await silo.reaches("b", "Denied")
    silo.submit("a", uid="second")
    await silo.asks_about("a")


def message(silo: AskingSilo) -> str:
    return str(find(silo.hub.clients["a-x"]["status"]["conditions"], "Accepted")["message"])


async def test_the_next_version_waits_for_a_person_even_in_a_series(tmp_path: Path) -> None:
    silo = AskingSilo(tmp_path)
    async with silo.running():
        silo.submit("a")
        await silo.asks_about("a")
        await silo.command("approve", "a", "--jobs=9")
        await deny_and_resubmit(silo, "--until-changed")
        assert await silo.decided("a") == ["ApprovalPending"]
        pending = await silo.command("pending")
        assert "Waiting" in pending
        assert "Your note: logs patient IDs" in pending
        assert "covers it" not in pending
        await silo.command("approve", "a")
        await silo.reaches("a", "PolicyAllows")
    assert "denied until changed by" in await silo.command("audit")


async def test_a_plain_denial_stays_until_it_is_lifted(tmp_path: Path) -> None:
    silo = AskingSilo(tmp_path)
    async with silo.running():
        silo.submit("a")
        await silo.asks_about("a")
        await deny_and_resubmit(silo)
        assert await silo.decided("a") == ["Denied"]
        assert "denied an earlier version" in message(silo)
        assert silo.hub.clients["a-x"]["status"]["exactReason"] == "DeniedEarlier"
        await silo.command("approve", "a")
        await silo.reaches("a", "PolicyAllows")


def test_the_flag_is_stored_outside_the_answers_and_applies_to_one_answer() -> None:
    first = request_of(client())
    changed = replace(first, uid="second")
    arguments = {"requests": {first.name: first}, "name": first.name, "by": "ada", "at": "now", "note": ""}
    requested = answered({}, verdict="Denied", until_changed=True, **arguments)
    text = answers_text(requested)
    assert json.loads(text)[first.name].keys() == {"fingerprint", "verdict", "by", "at", "note"}
    assert approval_state(changed, read_answers(text)) == "Denied"
    assert approval_state(changed, read_answers(text, until_changed_text({}, requested))) == "Waiting"
    # The agent may read the old answers together with the new keys.
    approved = answered(requested, verdict="Approved", **arguments)
    assert approval_state(changed, read_answers(text, until_changed_text(requested, approved))) == "Waiting"
    permanent = answered(requested, verdict="Denied", **arguments)
    assert approval_state(changed, read_answers(text, until_changed_text(requested, permanent))) == "Denied"
