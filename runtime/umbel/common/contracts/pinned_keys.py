"""Public key pinning: the one key with which each silo may call a job's server.

A certificate proves a silo's name until it expires, to every server of the hub. So the operator also says which key the
silo uses in this job. That revokes all its other certificates, without a revocation list and without comparing clocks.
"""

import hashlib
from collections.abc import Mapping
from functools import lru_cache

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

NO_KEY = ""  # the pin of a silo that may not call with any key
NOT_PINNED = "the hub has revoked this certificate, or has not sent it to the server yet"


def fingerprint(key: CertificatePublicKeyTypes) -> str:
    """Returns the SHA-256 of the key's SubjectPublicKeyInfo, in hexadecimal."""
    return hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).hexdigest()


class PinnedKeys:
    """The public key with which each silo may call. A silo without a pin may use any certificate with its name."""

    def __init__(self) -> None:
        self._pins: Mapping[str, str] = {}
        self._admitted: dict[str, set[str]] = {}

    def admits(self, member: str, certificate: bytes) -> bool:
        """Returns whether the member may connect with this certificate's key, and remembers a silo's admitted key.

        Args:
            certificate: The caller's certificate as PEM or DER, already verified by TLS.
        """
        if "/" in member:  # the devices of a pool share a key
            return True
        key = _key_of(certificate)
        if self._pins.get(member, key) != key:
            return False
        self._admitted.setdefault(member, set()).add(key)
        return True

    def replace(self, pins: Mapping[str, str]) -> frozenset[str]:
        """Replaces all pins, and returns the silos that have connected with a key that is now revoked.

        Args:
            pins: Each silo's key ``fingerprint``.
        """
        self._pins = pins
        revoked = frozenset(silo for silo, pin in pins.items() if self._admitted.get(silo, set()) - {pin})
        for silo in revoked:
            self._admitted[silo] &= {pins[silo]}
        return revoked


@lru_cache(maxsize=2048)
def _key_of(certificate: bytes) -> str:
    load = x509.load_pem_x509_certificate if certificate.startswith(b"-----") else x509.load_der_x509_certificate
    return fingerprint(load(certificate).public_key())
