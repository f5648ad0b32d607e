"""Which agents may join and which may renew, for all requests in any order."""

from base64 import b64encode
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from umbel.wire import pki
from umbel_operator.api import joining
from umbel_operator.hub.join import decisions
from umbel_operator.hub.join.decisions import JoinGranted, JoinInvitation, JoinRefused
from umbel_operator.hub.join.rate_limits import RateLimits

NOW = 1_800_000_000.0
HOUR = 3600.0
DOMAIN = "umbel.local"
RIGHT, WRONG = "a" * 22, "b" * 22
SILO = {"metadata": {"name": "hospital-a"}}
VALID = JoinInvitation(joining.hashed(RIGHT), NOW + HOUR)


def reason(answer: JoinGranted | JoinRefused) -> str:
    return answer.reason if isinstance(answer, JoinRefused) else "granted"


def test_an_invitation_survives_a_round_trip() -> None:
    data = {name: b64encode(text.encode()).decode() for name, text in VALID.data().items()}
    assert decisions.invitation({"data": data}) == VALID


@pytest.mark.parametrize("data", [None, {}, {decisions.TOKEN: "YQ=="}, {decisions.TOKEN: "YQ==", "expires": "YQ=="}])
def test_an_incomplete_secret_is_not_an_invitation(data: Any) -> None:
    assert decisions.invitation({"data": data}) is None
    assert reason(decisions.join(decisions.invitation({"data": data}), RIGHT, "one", NOW)) == joining.TOKEN_NOT_VALID


@given(
    st.lists(
        st.tuples(st.sampled_from(["one", "two", "three"]), st.sampled_from([RIGHT, WRONG]), st.floats(0, 2 * HOUR)),
        max_size=20,
    )
)
def test_a_token_registers_exactly_one_key(tries: list[Any]) -> None:
    found, winner = VALID, ""
    for key, token, passed in sorted(tries, key=lambda t: t[2]):
        answer = decisions.join(found, token, key, NOW + passed)
        if isinstance(answer, JoinGranted):
            assert token == RIGHT
            assert passed < HOUR
            assert winner in ("", key), "a second key"
            assert answer.register == (winner == "")
            winner, found = key, JoinInvitation(found.token_hash, found.expires, key)
        elif token == WRONG:
            assert answer.reason == joining.TOKEN_NOT_VALID, "whoever has not the token hears nothing"
        elif winner not in ("", key):
            assert answer.reason == joining.TOKEN_USED
        else:
            assert answer.reason == joining.INVITATION_EXPIRED


@pytest.mark.parametrize(
    ("silo", "found", "key", "told"),
    [
        (SILO, JoinInvitation("x", NOW, "one"), "one", "granted"),
        (SILO, JoinInvitation("x", NOW - 900 * HOUR, "one"), "one", "granted"),
        (SILO, JoinInvitation("x", NOW, "one"), "two", joining.REMOVED),
        (SILO, JoinInvitation("x", NOW), "one", joining.REMOVED),
        (None, None, "one", joining.REMOVED),
        (None, JoinInvitation("x", NOW, "one"), "one", joining.REMOVED),
        ({"metadata": {"deletionTimestamp": "now"}}, JoinInvitation("x", NOW, "one"), "one", joining.REMOVED),
    ],
)
def test_the_registered_key_renews_until_the_silo_is_removed(
    silo: Any, found: JoinInvitation | None, key: str, told: str
) -> None:
    answer = decisions.renew(silo, found, key)
    assert reason(answer) == told
    if isinstance(answer, JoinRefused):
        assert answer.status == 410


AUTHORITY = pki.Authority.generate()
KEY = joining.public_part(AUTHORITY.certificate.public_key())


@pytest.mark.parametrize("kept", [None, KEY[:60], "one"])
def test_an_agent_whose_registration_is_lost_is_not_told_that_it_was_removed(kept: str | None) -> None:
    """Otherwise it would remove its clients."""
    stored = JoinInvitation(joining.hashed(RIGHT), NOW + HOUR, KEY).data()
    texts = {name: text for name, text in (stored | {decisions.KEY: kept}).items() if text is not None}
    data = {name: b64encode(text.encode()).decode() for name, text in texts.items()}
    for secret in (None, {"data": data}):
        answer = decisions.renew(SILO, decisions.invitation(secret), KEY)
        assert isinstance(answer, JoinRefused)
        assert (answer.status, answer.reason) == (503, joining.UNAVAILABLE)
        assert "umbel silo invite" in answer.message
        assert reason(decisions.join(decisions.invitation(secret), RIGHT, KEY, NOW)) == joining.TOKEN_NOT_VALID


def certificate(uri: str, *dns: str) -> bytes:
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    pem, _ = AUTHORITY.identity(uri, dns)
    return x509.load_pem_x509_certificate(pem).public_bytes(Encoding.DER)


def test_the_join_certificate_identifies_the_caller() -> None:
    silo, key = decisions.caller(certificate(joining.agent_id(DOMAIN, "hospital-a")), DOMAIN)
    assert silo == "hospital-a"
    assert "PUBLIC KEY" in key


@pytest.mark.parametrize(
    "made",
    [
        None,
        certificate(pki.silo_id(DOMAIN, "hospital-a")),
        certificate(pki.operator_id(DOMAIN)),
        certificate(joining.agent_id("elsewhere", "hospital-a")),
        certificate(joining.agent_id(DOMAIN, "hospital-a"), "a.b.c"),
        certificate(joining.agent_id(DOMAIN, "Not/a/name")),
    ],
)
def test_other_certificates_are_refused(made: bytes | None) -> None:
    answer = decisions.caller(made, DOMAIN)
    assert isinstance(answer, JoinRefused)
    assert answer.status == 401


@given(st.text(max_size=40))
def test_a_join_certificate_is_not_a_members_certificate(name: str) -> None:
    assert not joining.agent_id(DOMAIN, name).startswith(pki.silo_id(DOMAIN, ""))


@given(st.one_of(st.none(), st.text(max_size=5), st.dictionaries(st.sampled_from("abc"), st.text(max_size=9))))
def test_missing_and_long_fields_are_refused(body: Any) -> None:
    found = decisions.fields(body, {"a": 3, "b": 5})
    right = isinstance(body, dict) and set(body) == {"a", "b"} and 0 < len(body["a"]) <= 3 and 0 < len(body["b"]) <= 5
    assert isinstance(found, JoinRefused) != right


# ---- how often


def test_an_address_uses_up_only_its_own_limit() -> None:
    limits = RateLimits(each=5, together=100, now=0.0)
    assert [limits.admit("a", 0.0) for _ in range(7)] == [True] * 5 + [False] * 2
    assert limits.admit("b", 0.0)
    assert limits.admit("a", 13.0)


@given(st.lists(st.tuples(st.sampled_from("abcdefgh"), st.floats(0, 60)), max_size=300))
def test_all_addresses_together_stay_below_the_common_limit(asked: list[tuple[str, float]]) -> None:
    limits = RateLimits(each=10, together=20, now=0.0)
    admitted = sum(limits.admit(address, now) for address, now in sorted(asked, key=lambda a: a[1]))
    assert admitted <= 20 + 20 + 1


def test_only_a_limited_number_of_callers_is_remembered() -> None:
    limits = RateLimits(each=1, together=1e9, now=0.0)
    for number in range(10_000):
        limits.admit(str(number), 0.0)
    assert len(limits._by_caller) <= 4096
