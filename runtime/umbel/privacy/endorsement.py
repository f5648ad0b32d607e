"""An agent's signature on its client's key, by which other silos know that key without trusting the hub.

The agent has a lasting Ed25519 key, whose fingerprint the other administrators pin. An endorsement is that public key
and the signature, together in hex. It holds for one job, its terms, one silo and one key of the client.
"""

import hashlib

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes

KEY_BYTES = 32


def framed(*parts: bytes | str) -> bytes:
    """Joins parts so that they can be told apart: each follows its length, in four big-endian bytes."""
    encoded = (part.encode() if isinstance(part, str) else part for part in parts)
    return b"".join(len(part).to_bytes(4, "big") + part for part in encoded)


def fingerprint(key: Ed25519PublicKey) -> str:
    return f"sha256:{hashlib.sha256(key.public_bytes_raw()).hexdigest()}"


def endorse(agent: Ed25519PrivateKey, job_uid: str, terms_digest: bytes, silo: str, client: PublicKeyTypes) -> str:
    """Signs a client's key for one job, and returns the agent's public key followed by the signature, in hex.

    Args:
        client: The public key in the client's certificate.
    """
    return (agent.public_key().public_bytes_raw() + agent.sign(_statement(job_uid, terms_digest, silo, client))).hex()


def endorser(endorsement: str, job_uid: str, terms_digest: bytes, silo: str, client: PublicKeyTypes) -> str | None:
    """Returns the fingerprint of the agent that has made the endorsement; None if it is none for these."""
    try:
        raw = bytes.fromhex(endorsement)
        key = Ed25519PublicKey.from_public_bytes(raw[:KEY_BYTES])
        key.verify(raw[KEY_BYTES:], _statement(job_uid, terms_digest, silo, client))
    except ValueError, InvalidSignature:
        return None
    return fingerprint(key)


def _statement(job_uid: str, terms_digest: bytes, silo: str, client: PublicKeyTypes) -> bytes:
    der = client.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return framed("umbel endorsement 1", job_uid, terms_digest, silo, der)
