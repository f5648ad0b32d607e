"""Signs with the key of a silo's certificate, and authenticates the silo's peers."""

import datetime
from dataclasses import dataclass
from typing import Any

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from umbel.errors import UmbelError
from umbel.privacy import endorsement
from umbel.privacy.terms import PrivacyFile
from umbel.wire import pki
from umbel.wire import umbel_pb2 as pb

ECDSA = ec.ECDSA(hashes.SHA256())


class Objection(UmbelError):
    """The silo refuses to go on with a sum. The message says why, and stays in the silo."""


def verify(key: Any, signature: bytes, statement: bytes) -> bool:
    try:
        key.verify(signature, statement, ECDSA)
    except InvalidSignature, TypeError, AttributeError:  # the last two for a key of another kind
        return False
    return True


@dataclass(frozen=True)
class Identity:
    """A silo's signing key, with what the silo needs to verify the signatures of its peers.

    Attributes:
        approved: The terms and the pinned peers that the silo's administrator has approved.
        now: The time at which certificates have to be valid.
    """

    approved: PrivacyFile
    key: ec.EllipticCurvePrivateKey
    certificate: x509.Certificate
    trusted_cas: list[x509.Certificate]
    now: datetime.datetime

    @classmethod
    def of(cls, approved: PrivacyFile, key: bytes, certificate: bytes, bundle: bytes, now: float) -> Identity:
        """Takes the contents of the PEM files. Raises Objection."""
        try:
            private_key = serialization.load_pem_private_key(key, None)
            leaf = x509.load_pem_x509_certificate(certificate)
            trusted_cas = x509.load_pem_x509_certificates(bundle)
        except ValueError as error:
            raise Objection(f"this silo's key or certificate cannot be read ({error})") from None
        if not isinstance(private_key, ec.EllipticCurvePrivateKey) or private_key.public_key() != leaf.public_key():
            raise Objection("this silo's key is not the ECDSA key of its certificate")
        return cls(approved, private_key, leaf, trusted_cas, datetime.datetime.fromtimestamp(now, datetime.UTC))

    def sign(self, statement: bytes) -> bytes:
        return self.key.sign(statement, ECDSA)

    def sign_keys(self, keys: bytes, statement: bytes) -> pb.SignedKeys:
        """Returns the keys with a signature on ``statement``, and with what peers need to authenticate this silo."""
        der = self.certificate.public_bytes(serialization.Encoding.DER)
        return pb.SignedKeys(
            keys=keys, signature=self.sign(statement), certificate=der, endorsement=self.approved.endorsement
        )

    def authenticate_peer(self, peer: str, signed_keys: pb.SignedKeys, job_uid: str) -> Any:
        """Returns the key with which a peer signs. Raises Objection if nobody whom this silo trusts vouches for it."""
        try:
            certificate = x509.load_der_x509_certificate(signed_keys.certificate)
            key = certificate.public_key()
        except ValueError, UnsupportedAlgorithm, x509.InvalidVersion:
            raise Objection(f"the certificate of {peer} cannot be read") from None
        pins = self.approved.peers
        digest = self.approved.terms.digest
        # The hub's CA could certify an invented silo. With pins, only the peer's own agent can vouch for its key.
        if pins is None:
            if not self._is_certified(certificate, peer):
                raise Objection(f"the certificate of {peer} is not a valid certificate from the hub's CA")
        elif (
            peer not in pins or endorsement.endorser(signed_keys.endorsement, job_uid, digest, peer, key) != pins[peer]
        ):
            remedy = "compare the fingerprints and the approved terms with its administrator"
            raise Objection(f"the pinned agent of {peer} has not endorsed its key for this job; {remedy}")
        return key

    def _is_certified(self, certificate: x509.Certificate, peer: str) -> bool:
        # A silo's URI ends with its name, and is otherwise the same in the whole federation.
        own_uris = _read_uris(self.certificate)
        names_peer = bool(own_uris) and _read_uris(certificate) == [f"{own_uris[0].rpartition('/')[0]}/{peer}"]
        is_current = certificate.not_valid_before_utc <= self.now <= certificate.not_valid_after_utc
        return names_peer and is_current and any(pki.issued_by(certificate, ca) for ca in self.trusted_cas)


def _read_uris(certificate: x509.Certificate) -> list[str]:
    try:
        return pki.names_in(certificate.public_bytes(serialization.Encoding.PEM), x509.UniformResourceIdentifier)
    except ValueError, x509.DuplicateExtension:
        return []
