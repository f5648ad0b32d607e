"""Decides which silos may join, and which may renew their access. Pure.

An invitation is a Secret in the silo's namespace at the hub. It holds the hash of a token, and when the invitation
ends. The first agent that presents the token registers its public key in the Secret. From then on, whoever owns that
key speaks for the silo.
"""

import binascii
import hmac
from base64 import b64decode
from collections.abc import Mapping
from dataclasses import dataclass

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from umbel.wire.pki import CLOCK_SKEW
from umbel_operator.api import joining
from umbel_operator.api.conditions import seconds, timestamp
from umbel_operator.hub.observed import Object

SECRET = "umbel-join"
TOKEN = "token.sha256"
EXPIRES = "expires"
KEY = "registered.pem"


@dataclass(frozen=True, slots=True)
class JoinInvitation:
    """A silo's invitation, as the hub has stored it.

    Attributes:
        key: The registered public key as PEM. Empty until an agent has used the token.
    """

    token_hash: str
    expires: float
    key: str = ""

    def data(self) -> dict[str, str]:
        return {TOKEN: self.token_hash, EXPIRES: timestamp(self.expires), KEY: self.key}


@dataclass(frozen=True, slots=True)
class JoinGranted:
    """The decision that the agent with this key may join.

    Attributes:
        register: Whether the key has to be stored, unless another key was stored in the meantime.
    """

    key: str
    register: bool


@dataclass(frozen=True, slots=True)
class JoinRefused:
    """The decision to refuse a silo's request, with the HTTP status of the answer."""

    status: int
    reason: str
    message: str


AGAIN = "ask the hub's administrator to invite the silo again: `umbel silo invite`"


def invitation(secret: Object | None) -> JoinInvitation | None:
    """Reads the invitation from its Secret; None if there is none, or if it cannot be read."""
    try:
        data = {name: b64decode(text).decode() for name, text in ((secret or {}).get("data") or {}).items()}
        if data[KEY]:
            load_pem_public_key(data[KEY].encode())
        return JoinInvitation(data[TOKEN], seconds(data[EXPIRES]), data[KEY])
    except KeyError, ValueError, UnsupportedAlgorithm, binascii.Error:
        return None


def requested_key(request: str, trust_domain: str, silo: str) -> str | JoinRefused:
    """Returns the public key of a signing request. The request must be signed by its own P-256 key and carry the silo's
    name and no other."""
    try:
        parsed = x509.load_pem_x509_csr(request.encode())
        key = parsed.public_key()
        names = joining.names_of(parsed)
        proven = parsed.is_signature_valid
    except Exception:  # the library's errors for damaged versions, keys and extensions have no common base
        return _invalid_request("it is not a certificate signing request in PEM")
    if not proven:
        return _invalid_request("it is not signed by its own key")
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        return _invalid_request("its key is not ECDSA P-256")
    expected = joining.agent_id(trust_domain, silo)
    if names != [expected]:
        return _invalid_request(f"it has {len(names)} names; it must have {expected} and no other")
    return joining.public_part(key)


def join(invited: JoinInvitation | None, token: str, key: str, now: float) -> JoinGranted | JoinRefused:
    """Decides whether an agent may join with this invitation token.

    A caller without the token learns nothing about the silo. An agent that did not receive its answer may retry with
    its token and its registered key.

    Args:
        key: The request's public key.
    """
    # The token is hashed in any case, so that nothing in it is treated differently for a silo that exists.
    token_hash = joining.hashed(token).encode()
    if invited is None or not hmac.compare_digest(invited.token_hash.encode(), token_hash):
        return JoinRefused(403, joining.TOKEN_NOT_VALID, f"the hub has no such invitation for this silo; {AGAIN}")
    if invited.key and invited.key != key:
        return JoinRefused(403, joining.TOKEN_USED, f"this invitation was already used by another agent; {AGAIN}")
    if now >= invited.expires:
        ended = timestamp(invited.expires)
        return JoinRefused(403, joining.INVITATION_EXPIRED, f"the invitation expired at {ended}; {AGAIN}")
    return JoinGranted(key, register=not invited.key)


def renew(silo: Object | None, invited: JoinInvitation | None, key: str) -> JoinGranted | JoinRefused:
    """Decides whether an agent that has joined may renew its access.

    Args:
        silo: The Silo object. None only if the API server has confirmed that it does not exist.
        invited: None if the silo's Secret is lost or corrupt.
        key: The key of the certificate that the caller has proved to own. The certificate may have expired.
    """
    if silo is None or "deletionTimestamp" in silo["metadata"]:
        return JoinRefused(410, joining.REMOVED, f"the silo was removed from the hub; to take part again, {AGAIN}")
    if invited is None:  # not a removal: after that answer an agent removes its clients and its key
        message = f"the hub cannot read which agent has joined for the silo, in its Secret {SECRET}; {AGAIN}"
        return JoinRefused(503, joining.UNAVAILABLE, message)
    if invited.key != key:
        why = "another agent has joined in its place" if invited.key else "it was removed, and has been invited again"
        return JoinRefused(410, joining.REMOVED, f"this agent no longer represents the silo: {why}")
    return JoinGranted(key, register=False)


def not_restored(certificate: bytes, ca: Object | None) -> JoinRefused | None:
    """Returns the answer for the agent of an unknown silo if its certificate (DER) is older than the Secret of this
    hub's ``ca``. Then an earlier hub has issued it, and the silo may still be restored."""
    issued = (x509.load_der_x509_certificate(certificate).not_valid_before_utc + CLOCK_SKEW).timestamp()
    if ca is not None and issued >= seconds(ca["metadata"]["creationTimestamp"]):
        return None
    message = f"the hub was reinstalled and does not know this silo; wait for `umbel hub restore`, or {AGAIN}"
    return JoinRefused(503, joining.UNAVAILABLE, message)


def caller(certificate: bytes | None, trust_domain: str) -> tuple[str, str] | JoinRefused:
    """Returns the silo and the public key of a join certificate (DER) that TLS has verified. Other certificates are
    refused."""
    if certificate is None:
        return _unknown_caller("without a certificate")
    parsed = x509.load_der_x509_certificate(certificate)
    names = joining.names_of(parsed)
    prefix = joining.agent_id(trust_domain, "")
    if len(names) != 1 or not names[0].startswith(prefix):
        return _unknown_caller("with a certificate that is not a join certificate")
    silo = names[0].removeprefix(prefix)
    if joining.silo_fault(silo) is not None:
        return _unknown_caller("with a certificate of no silo")
    return silo, joining.public_part(parsed.public_key())


def fields(body: object, wanted: Mapping[str, int]) -> dict[str, str] | JoinRefused:
    """Checks the body of a request: it must have exactly these fields, each a text within its length limit."""
    if not isinstance(body, dict) or set(body) != set(wanted):
        return JoinRefused(400, joining.REQUEST_NOT_VALID, f"send a JSON object with the fields {', '.join(wanted)}")
    for name, limit in wanted.items():
        if not isinstance(body[name], str) or not 0 < len(body[name]) <= limit:
            message = f"{name}: must be a string of at most {limit} characters"
            return JoinRefused(400, joining.REQUEST_NOT_VALID, message)
    return {name: body[name] for name in wanted}


def _invalid_request(why: str) -> JoinRefused:
    return JoinRefused(400, joining.REQUEST_NOT_VALID, f"request: {why}")


def _unknown_caller(how: str) -> JoinRefused:
    return JoinRefused(
        401, joining.REQUEST_NOT_VALID, f"the caller came {how}; renewal requires the silo's join certificate"
    )
