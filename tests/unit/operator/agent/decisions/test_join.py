"""How an agent uses a join bundle and what it has stored."""

import dataclasses
from pathlib import Path

import pytest

from umbel.wire import pki
from umbel_operator.agent.decisions import joining as decisions
from umbel_operator.agent.decisions.joining import AlreadyRemoved, HubMembership, JoinError
from umbel_operator.agent.join import client
from umbel_operator.agent.storage.membership import FileStore
from umbel_operator.agent.values.identity import load_key
from umbel_operator.api import joining
from umbel_operator.api.joining import Bundle, BundleError

AUTHORITY = pki.Authority.generate()
BUNDLE = Bundle(
    "hospital-a", "https://hub.example.org:8444", "umbel.local", AUTHORITY.bundle.decode(), "t" * 22, "2026-01-01"
)
OTHER = dataclasses.replace(BUNDLE, token="u" * 22)
FIRST = decisions.decide(None, BUNDLE, "hospital-a")
JOINED = FIRST.given("certificate", BUNDLE.authorities, "kubeconfig")


def test_the_first_time_a_key_is_made() -> None:
    assert not FIRST.joined
    assert load_key(FIRST.key.encode())
    assert FIRST.token_hash == joining.hashed(BUNDLE.token)
    assert BUNDLE.token not in FIRST.text()
    assert decisions.decide(None, BUNDLE, None).key != FIRST.key


def test_an_agent_that_has_joined_ignores_the_bundle() -> None:
    for bundle in (None, BUNDLE, OTHER):
        assert decisions.decide(JOINED, bundle, "hospital-a") is JOINED


@pytest.mark.parametrize("changed", [{"url": "https://other.example.org:8444"}, {"trust_domain": "other.local"}])
def test_a_bundle_of_another_hub_is_reported_with_the_remedy(changed: dict[str, str]) -> None:
    assert decisions.another_hub(JOINED, OTHER, "Secret x") is None
    told = decisions.another_hub(JOINED, dataclasses.replace(OTHER, **changed), "Secret x")
    assert told is not None
    for word in (JOINED.url, JOINED.trust_domain, *changed.values(), "remove Secret x, and restart the agent"):
        assert word in told


def test_after_a_lost_answer_the_agent_asks_again_with_the_same_key() -> None:
    assert decisions.decide(FIRST, BUNDLE, "hospital-a") is FIRST
    assert decisions.decide(FIRST, OTHER, "hospital-a").key != FIRST.key


def test_a_removed_silo_needs_a_new_bundle() -> None:
    gone = JOINED.left()
    assert [gone.joined, gone.key, gone.certificate, gone.kubeconfig] == [False, "", "", ""]
    for bundle, told in (
        (None, "join with a new bundle"),
        (BUNDLE, "this bundle has already been used; ask for a new bundle"),
    ):
        with pytest.raises(AlreadyRemoved, match=told):
            decisions.decide(gone, bundle, "hospital-a")
    assert decisions.decide(gone, OTHER, "hospital-a").key


def test_without_bundle_and_membership_the_error_names_the_remedy() -> None:
    for kept in (None, FIRST):
        with pytest.raises(JoinError, match="umbel agent join BUNDLE"):
            decisions.decide(kept, None, "hospital-a")


@pytest.mark.parametrize(("kept", "bundle"), [(JOINED, None), (None, BUNDLE)])
def test_a_site_file_of_another_silo(kept: HubMembership | None, bundle: Bundle | None) -> None:
    with pytest.raises(JoinError, match="for silo hospital-a, but the site file is for silo hospital-b"):
        decisions.decide(kept, bundle, "hospital-b")


async def test_only_the_owner_can_read_the_membership(tmp_path: Path) -> None:
    store = FileStore(tmp_path / "new" / "state")
    assert await store.load() is None
    await store.save(JOINED)
    assert await store.load() == JOINED
    assert store.path.stat().st_mode & 0o077 == 0
    store.path.write_text('{"silo": 1}')
    with pytest.raises(JoinError, match=r"membership\.json: not a valid membership record"):
        await store.load()


async def test_a_key_that_cannot_be_removed_is_removed_by_hand_and_the_membership_stays(tmp_path: Path) -> None:
    store = FileStore(tmp_path)
    await store.save(JOINED)
    store.candidate().path.mkdir()
    with pytest.raises(JoinError, match=r"cannot be removed .*; remove it manually"):
        await store.candidate().clear()
    store.candidate().path.rmdir()
    await store.candidate().clear()
    assert await store.load() == JOINED


def test_a_bundle_survives_a_round_trip(tmp_path: Path) -> None:
    (tmp_path / "b.yaml").write_text(BUNDLE.text())
    assert joining.read_bundle(tmp_path / "b.yaml") == BUNDLE


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("", "kind: is not JoinBundle"),
        ("a: [", "line 1, column 5: expected the node content"),
        ("kind: JoinBundle", "silo: is missing"),
        (BUNDLE.text() + "more: 1\n", "more: unknown field"),
        (dataclasses.replace(BUNDLE, url="http://x").text(), "url: http://x is not an https:// address"),
        (dataclasses.replace(BUNDLE, silo="../../x").text(), "silo: '../../x' is not a valid silo name"),
        (dataclasses.replace(BUNDLE, authorities="x").text(), "authorities: invalid certificates"),
    ],
)
def test_invalid_bundles_are_refused(tmp_path: Path, text: str, told: str) -> None:
    path = tmp_path / "b.yaml"
    path.write_text(text)
    with pytest.raises(BundleError, match=told) as caught:
        joining.read_bundle(path)
    assert str(path) in str(caught.value)
    with pytest.raises(BundleError, match="none: no such file"):
        joining.read_bundle(tmp_path / "none")


@pytest.mark.parametrize(
    ("date", "told"),
    [
        ("Fri, 15 Jan 2027 08:00:00 GMT", None),
        ("Fri, 15 Jan 2027 08:04:00 GMT", None),
        ("Fri, 15 Jan 2027 09:00:00 GMT", "is slow"),
        ("Fri, 15 Jan 2027 07:00:00 GMT", "is fast"),
        ("yesterday", None),
        (None, None),
    ],
)
def test_a_clock_is_compared_with_the_hubs(date: str | None, told: str | None) -> None:
    found = client.clock_fault(date, 1_800_000_000.0)
    assert (found is None) == (told is None)
    assert (told or "") in (found or "")


def certified(name: str, authority: pki.Authority = AUTHORITY, membership: HubMembership = FIRST) -> HubMembership:
    public = joining.public_part(load_key(membership.key.encode()).public_key())
    pem = authority.certify(public.encode(), name).decode()
    return FIRST.given(pem, BUNDLE.authorities, "kubeconfig")


def test_a_join_certificate_of_another_agent_is_not_used() -> None:
    right = joining.agent_id("umbel.local", "hospital-a")
    assert client.certificate_fault(certified(right)) is None
    wrong = {
        "is not for": certified(joining.agent_id("umbel.local", "hospital-b")),
        "another key": certified(right, membership=decisions.decide(None, BUNDLE, None)),
        "none of the hub's CAs": certified(right, pki.Authority.generate()),
        "cannot be read": FIRST.given("garbage", BUNDLE.authorities, "kubeconfig"),
    }
    for told, membership in wrong.items():
        assert told in (client.certificate_fault(membership) or "")
