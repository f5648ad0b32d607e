"""The three messages with which a tunnel begins. Pure.

1. The entrance sends a `Challenge`.
2. The caller sends a `TunnelRequest` for a target. A silo signs the challenge in it, so whoever reads the request,
   as an inspecting proxy does, cannot use it again.
3. The entrance sends a `TunnelVerdict`. If that is no refusal, binary messages then carry the connection's bytes.
"""

import json

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from pydantic import BaseModel, ConfigDict, Field

PATH = "/v1/tunnel"
SUBPROTOCOL = "umbel.tunnel.v1"
SCHEME = "wss://"  # the URL of an invitation begins with it if the silo is to use the entrance
# The targets besides the servers, which go by the names in their certificates.
JOIN = "join"
API = "api"
MESSAGE_CHARACTERS = 2048

# Reasons for a refusal.
MALFORMED = "Malformed"
THROTTLED = "Throttled"
NOT_JOINED = "NotJoined"
UNKNOWN_TARGET = "UnknownTarget"
UNREACHABLE = "Unreachable"


class Message(BaseModel):
    """A message in JSON. Unknown fields are ignored, because a later version may add some."""

    model_config = ConfigDict(frozen=True, strict=True, allow_inf_nan=False)


class Challenge(Message):
    """What a silo signs.

    Attributes:
        nonce: A random value that is new for each connection.
        time: The hub's clock, in Unix time.
    """

    nonce: str = Field(min_length=32, max_length=128)
    time: float = Field(ge=0, le=1e11)


class TunnelRequest(Message):
    """A request for a tunnel to a target.

    Attributes:
        silo: Empty if the caller has not joined.
        signature: In hexadecimal digits. Empty if the caller has not joined.
    """

    target: str = Field(min_length=1, max_length=253)
    silo: str = Field(default="", max_length=63)
    signature: str = Field(default="", max_length=256)


class TunnelVerdict(Message):
    """The answer to a request.

    Attributes:
        refused: One of the reasons above, or empty if the connection is open.
    """

    refused: str
    message: str = ""


def read[M: Message](kind: type[M], text: object) -> M:
    """Parses a message of the given kind.

    Raises:
        ValueError: If the message is not text, is too long, or is invalid.
    """
    if not isinstance(text, str) or len(text) > MESSAGE_CHARACTERS:
        raise ValueError("it is no text, or too long")
    return kind.model_validate_json(text)


def signed(challenge: Challenge, target: str, silo: str, key: ec.EllipticCurvePrivateKey) -> TunnelRequest:
    signature = key.sign(_statement(challenge, target, silo), ec.ECDSA(hashes.SHA256()))
    return TunnelRequest(target=target, silo=silo, signature=signature.hex())


def is_signed_by(key: ec.EllipticCurvePublicKey, request: TunnelRequest, challenge: Challenge) -> bool:
    statement = _statement(challenge, request.target, request.silo)
    try:
        key.verify(bytes.fromhex(request.signature), statement, ec.ECDSA(hashes.SHA256()))
    except InvalidSignature, ValueError:
        return False
    return True


def _statement(challenge: Challenge, target: str, silo: str) -> bytes:
    """The key also signs in TLS and for certificates. The fixed beginning keeps this from being valid there."""
    return json.dumps([SUBPROTOCOL, challenge.nonce, silo, target]).encode()
