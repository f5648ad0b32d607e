"""The rotation of the hub's authority: which certificates are trusted in each phase."""

from base64 import b64decode, b64encode
from typing import Any

import pytest
from cryptography import x509
from hypothesis import given
from hypothesis import strategies as st

from umbel.wire import pki
from umbel_operator.api import joining
from umbel_operator.hub.ca import rotation
from umbel_operator.hub.ca.rotation import Keys

NOW = 1_800_000_000.0
OVERLAP = 26 * 3600.0
SETTLED = rotation.new_keys()


def phases() -> list[Keys]:
    """The keys before the rotation, in the phases Trusting and Signing, and after it."""
    trusting = rotation.started(SETTLED, OVERLAP, NOW)
    signing = rotation.next_phase(trusting, NOW + OVERLAP)
    assert signing is not None
    after = rotation.next_phase(signing, NOW + 2 * OVERLAP)
    assert after is not None
    return [SETTLED, trusting, signing, after]


def signed(keys: Keys) -> x509.Certificate:
    return x509.load_pem_x509_certificate(keys.ca().identity("spiffe://umbel.local/silo/a")[0])


def test_certificates_are_trusted_in_the_phases_before_and_after() -> None:
    found = phases()
    for number, keys in enumerate(found):
        for other in found[max(0, number - 1) : number + 2]:
            assert joining.issued_by_one_of(signed(keys), other.bundle.decode()), (keys.phase, other.phase)


def test_after_the_rotation_the_old_authority_is_not_trusted() -> None:
    before, *_, after = phases()
    assert not joining.issued_by_one_of(signed(before), after.bundle.decode())
    assert (after.phase, after.next_key) == ("Settled", b"")
    assert rotation.next_phase(after, NOW + 1e9) is None


def test_the_old_private_key_is_removed_once_the_new_one_signs() -> None:
    before, trusting, signing, _ = phases()
    assert trusting.key == before.key
    assert before.key not in (signing.key, signing.next_key)


@given(st.lists(st.floats(0, OVERLAP), max_size=40))
def test_no_phase_is_shorter_than_the_overlap(steps: list[float]) -> None:
    keys, now, since = rotation.started(SETTLED, OVERLAP, NOW), NOW, NOW
    for step in steps:
        now += step
        following = rotation.next_phase(keys, now)
        if following is not None:
            assert now - since >= OVERLAP
            keys, since = following, now


def test_a_second_rotation_is_refused() -> None:
    with pytest.raises(ValueError, match="has been in progress since"):
        rotation.started(rotation.started(SETTLED, OVERLAP, NOW), OVERLAP, NOW)


def test_stolen_keys_are_replaced_at_once_in_every_phase() -> None:
    for stolen in phases():
        keys = rotation.started(stolen, 0, NOW)
        while following := rotation.next_phase(keys, NOW):
            keys = following
        assert keys.key not in (stolen.key, stolen.next_key)
        assert keys.bundle.count(b"BEGIN CERTIFICATE") == 1
        assert keys.bundle not in stolen.bundle


def stored(keys: Keys, before: dict[str, Any]) -> dict[str, Any]:
    """Returns the Secret as a merge patch leaves it."""
    body = rotation.secret_of(keys, "umbel-system")
    data = {**before.get("data", {}), **body["data"]}
    said = {**before.get("metadata", {}).get("annotations", {}), **body["metadata"]["annotations"]}
    kept: dict[str, Any] = {"metadata": {"annotations": {k: v for k, v in said.items() if v is not None}}}
    return {**kept, "data": {k: v for k, v in data.items() if v is not None}}


def test_every_phase_survives_a_round_trip() -> None:
    secret: dict[str, Any] = {}
    for keys in phases():
        secret = stored(keys, secret)
        found = rotation.keys_of(secret)
        assert found == keys
    assert set(secret["data"]) == {"ca.crt", "ca.key"}
    assert secret["metadata"]["annotations"] == {}


def test_a_rotation_that_cannot_continue_is_reported() -> None:
    secret = stored(phases()[1], {})
    del secret["data"]["next.key"]
    with pytest.raises(ValueError, match=r"Secret umbel-ca: .*umbel hub ca restore"):
        rotation.keys_of(secret)


def test_a_key_of_another_authority_is_reported() -> None:
    other = b64encode(pki.Authority.generate().key_pem).decode()
    secret = stored(SETTLED, {})
    with pytest.raises(ValueError, match="does not match any CA"):
        rotation.keys_of({**secret, "data": {**secret["data"], "ca.key": other}})


def test_a_backup_contains_no_unfinished_rotation() -> None:
    for keys in phases():
        back = rotation.from_backup(rotation.backup_of(keys))
        assert (back.key, back.phase) == (keys.key, "Settled")
        assert joining.issued_by_one_of(signed(keys), back.bundle.decode())


@pytest.mark.parametrize(
    ("text", "told"),
    [
        (b"", "contains no private key"),
        (SETTLED.bundle, "contains no private key"),
        (SETTLED.key, "Unable to load PEM|no certificate"),
        (pki.Authority.generate().bundle + SETTLED.key, "does not match any CA"),
    ],
)
def test_an_invalid_backup_is_refused(text: bytes, told: str) -> None:
    with pytest.raises(ValueError, match=told):
        rotation.from_backup(text)


def test_a_new_secret_has_no_empty_fields() -> None:
    made = rotation.new_secret_of(SETTLED, "umbel-system")
    assert {name: bool(b64decode(pem)) for name, pem in made["data"].items()} == {"ca.crt": True, "ca.key": True}
