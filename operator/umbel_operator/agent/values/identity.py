"""A silo's key and certificate for one job. The key is made in the silo and never leaves it; the hub signs a
request."""

import datetime

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from umbel.wire.pki import CLOCK_SKEW, renewal, silo_id

FIRST_SUBJECT = "umbel member"
PrivateKey = ec.EllipticCurvePrivateKey
# Errors that a bad certificate may cause when it is read. The hub sends the certificates.
UNREADABLE = (
    *(ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion),
    *(x509.DuplicateExtension, x509.ExtensionNotFound, x509.UnsupportedGeneralNameType),
)


def new_key() -> bytes:
    """Returns a new EC P-256 key as PEM."""
    return ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def load_key(pem: bytes) -> PrivateKey:
    """Parses an unencrypted ECDSA private key.

    Raises:
        ValueError: If ``pem`` is not such a key.
    """
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except TypeError as error:
        raise ValueError(str(error)) from None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise ValueError("not an ECDSA key")
    return key


def request(key: PrivateKey, before: str, certificate: str, now: float) -> str:
    """Returns the signing request to show to the hub. ``before`` is the one that the hub has; it stays while it is
    good.

    The request's subject names the certificate that it is to replace. At two thirds of that certificate's life the
    subject changes, and the hub signs a new one. Then the request stays the same until the agent has received that
    certificate.
    """
    renewal_subject = _renewal_subject(key, certificate, now)
    subject = _read_subject(key, before)
    if subject is not None and (renewal_subject is None or subject == renewal_subject):
        return before
    builder = x509.CertificateSigningRequestBuilder().subject_name(
        x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, renewal_subject or FIRST_SUBJECT)])
    )
    return (
        builder.sign(key, hashes.SHA256(), ecdsa_deterministic=True).public_bytes(serialization.Encoding.PEM).decode()
    )


def fault(key: PrivateKey, certificate: str, authorities: str, trust_domain: str, silo: str, now: float) -> str | None:
    """Returns why ``certificate`` must not be used; None if it is for this silo and signed by one of the hub's
    CAs."""
    try:
        parsed = x509.load_pem_x509_certificate(certificate.encode())
        issuers = x509.load_pem_x509_certificates(authorities.encode())
        names = list(parsed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
        certified_key = parsed.public_key()
        start = parsed.not_valid_before_utc
        end = parsed.not_valid_after_utc
    except UNREADABLE:
        return "it cannot be read"
    if certified_key != key.public_key():
        return "it is for another key"
    expected = silo_id(trust_domain, silo)
    if names != [x509.UniformResourceIdentifier(expected)]:
        return f"it is not for {expected} alone"
    moment = datetime.datetime.fromtimestamp(now, datetime.UTC)
    if not start - CLOCK_SKEW <= moment < end:
        return "it is not valid now"
    if not any(_is_issued_by(parsed, issuer) for issuer in issuers):
        return "none of the hub's CAs signed it"
    return None


def renew_at(certificate: str) -> float | None:
    """Returns when to ask for the next certificate; None if this is not a certificate."""
    try:
        return renewal(certificate.encode())
    except UNREADABLE:
        return None


def expiry(certificate: str) -> float | None:
    """Returns the Unix time when a certificate expires; None if this is not a certificate."""
    try:
        return x509.load_pem_x509_certificate(certificate.encode()).not_valid_after_utc.timestamp()
    except UNREADABLE:
        return None


def _renewal_subject(key: PrivateKey, certificate: str, now: float) -> str | None:
    """Returns the subject that asks for the successor of ``certificate``; None while that is not due."""
    due = renew_at(certificate)
    if due is None or now < due:
        return None
    parsed = x509.load_pem_x509_certificate(certificate.encode())
    try:
        is_for_key = parsed.public_key() == key.public_key()
    except UNREADABLE:
        return None
    return f"umbel renewal {parsed.serial_number:x}" if is_for_key else None


def _read_subject(key: PrivateKey, pem: str) -> str | None:
    """Returns the subject of a request that was signed with this key; None for any other text."""
    try:
        parsed = x509.load_pem_x509_csr(pem.encode())
        if parsed.public_key() != key.public_key() or not parsed.is_signature_valid:
            return None
        return str(parsed.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value)
    except (*UNREADABLE, IndexError):
        return None


def _is_issued_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except (*UNREADABLE, InvalidSignature):
        return False
    return True
