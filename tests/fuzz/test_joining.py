"""What a hub reads from a caller that has not joined, and a silo from its invitation."""

import base64
import contextlib
import json
import ssl
from dataclasses import replace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from fuzz.harness import EDITS, JSON, TEXT, damage, harness
from hypothesis import example, given
from hypothesis import strategies as st

from umbel.wire import pki
from umbel_operator.api import joining
from umbel_operator.hub.join import decisions, service
from umbel_operator.tunnel import protocol

KEY = ec.derive_private_key(7, ec.SECP256R1())
PUBLIC_KEY = joining.public_part(KEY.public_key())
DOMAIN = "example.org"
INVITATION = decisions.JoinInvitation(joining.hashed("the token of the invited silo"), 4e9, PUBLIC_KEY)
BUNDLE = joining.Bundle("a", "wss://hub.example.org", DOMAIN, pki.Authority.generate().bundle.decode(), "token", "soon")
CHALLENGE = protocol.Challenge(nonce="n" * 32, time=1.0)
MESSAGES = [CHALLENGE, protocol.signed(CHALLENGE, "api", "a", KEY), protocol.TunnelVerdict(refused="")]


def make_request() -> bytes:
    """Returns a valid request as DER. It has a second extension, which one changed byte turns into a duplicate."""
    names = [x509.UniformResourceIdentifier(joining.agent_id(DOMAIN, "a"))]
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    for extension in (x509.SubjectAlternativeName(names), x509.IssuerAlternativeName(names)):
        builder = builder.add_extension(extension, critical=False)
    return builder.sign(KEY, hashes.SHA256()).public_bytes(serialization.Encoding.DER)


REQUEST = make_request()


def read_request(der: bytes) -> str | decisions.JoinRefused:
    pem = f"-----BEGIN CERTIFICATE REQUEST-----\n{base64.encodebytes(der).decode()}-----END CERTIFICATE REQUEST-----\n"
    return decisions.requested_key(pem, DOMAIN, "a")


@harness
@given(EDITS)
def test_signing_requests(edits) -> None:
    answer = read_request(damage(REQUEST, edits))
    assert answer == PUBLIC_KEY or (edits and answer.status == 400)


@pytest.mark.parametrize(
    ("valid", "damaged"),
    [("020100", "020105"), ("2a8648ce3d030107", "2a8648ce3d03017f"), ("551d12", "551d11"), ("8621", "a321")],
    ids=["version", "curve", "duplicate extension", "kind of name"],
)
def test_a_damaged_signing_request_is_refused(valid: str, damaged: str) -> None:
    assert read_request(REQUEST.replace(bytes.fromhex(valid), bytes.fromhex(damaged), 1)).status == 400


@harness
@given(JSON | st.fixed_dictionaries(dict.fromkeys(service.FIELDS, TEXT)))
@example({"silo": "a", "token": "\ud83d", "request": "\ud83d"})
def test_requests_to_join_get_one_answer_whether_the_silo_exists_or_not(body) -> None:
    fields = decisions.fields(body, service.FIELDS)
    if not isinstance(fields, decisions.JoinRefused):
        assert decisions.requested_key(fields["request"], DOMAIN, fields["silo"]).status == 400
        invited, unknown = (decisions.join(stored, fields["token"], PUBLIC_KEY, 0) for stored in (INVITATION, None))
        assert invited == unknown


@harness
@given(st.sampled_from(sorted(INVITATION.data())), EDITS)
def test_stored_invitations(field, edits) -> None:
    values = {name: damage(text.encode(), edits if name == field else []) for name, text in INVITATION.data().items()}
    stored = decisions.invitation({"data": {name: base64.b64encode(value).decode() for name, value in values.items()}})
    answer = decisions.join(stored, "the token of the invited silo", PUBLIC_KEY, 5e9)
    assert isinstance(answer, decisions.JoinRefused) or stored.expires > 5e9


YAML_VALUES = ["2001-13-45", "!!int x", "!!bool x", "!!timestamp x", "&a [*a]", "{[]: 1}", "{<<: 1}", '"\\ud83d"', "="]


@harness
@given(edits=EDITS, value=st.sampled_from(["soon", *YAML_VALUES]) | st.just("soon") | JSON.map(json.dumps))
@example(edits=[], value="!!bool x")
@example(edits=[], value="!!timestamp x")
def test_invitation_bundles(tmp_path, edits, value) -> None:
    path = tmp_path / "bundle.yaml"
    path.write_bytes(damage(BUNDLE.text().replace("expires: soon", f"expires: {value}").encode(), edits))
    with contextlib.suppress(joining.BundleError):
        bundle = joining.read_bundle(path)
        assert joining.silo_fault(bundle.silo) is None


def test_a_bundle_with_a_certificate_of_an_unknown_version_is_refused(tmp_path) -> None:
    der = x509.load_pem_x509_certificate(BUNDLE.authorities.encode()).public_bytes(serialization.Encoding.DER)
    pem = ssl.DER_cert_to_PEM_cert(der.replace(bytes.fromhex("a003020102"), bytes.fromhex("a003020107"), 1))
    (tmp_path / "bundle.yaml").write_text(replace(BUNDLE, authorities=pem).text())
    with pytest.raises(joining.BundleError, match="authorities: invalid certificates"):
        joining.read_bundle(tmp_path / "bundle.yaml")


@harness
@given(st.sampled_from(range(len(MESSAGES))), st.data(), EDITS)
def test_tunnel_messages(index, data, edits) -> None:
    valid = MESSAGES[index]
    fields = valid.model_dump()
    fields |= data.draw(st.dictionaries(st.sampled_from(sorted(fields)), JSON, max_size=1))
    text = damage(json.dumps(fields).encode(), edits).decode(errors="surrogateescape")
    try:
        message = protocol.read(type(valid), text)
    except ValueError:
        return
    if isinstance(message, protocol.Challenge):
        assert protocol.is_signed_by(KEY.public_key(), protocol.signed(message, "api", "a", KEY), message)
    elif isinstance(message, protocol.TunnelRequest) and protocol.is_signed_by(KEY.public_key(), message, CHALLENGE):
        assert (message.silo, message.target) == ("a", "api")
