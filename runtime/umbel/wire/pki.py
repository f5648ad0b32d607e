"""A small certificate authority, and functions that read what its certificates say.

Each client certificate names its owner with exactly one URI. A server's certificate also has the one DNS name that its
clients expect, whatever address they connect to. Certificates are not revoked but short-lived. Their keys are ECDSA
P-256: handshakes are cheap, and with the cipher suites that Umbel leaves enabled, TLS 1.2 is impossible.
"""

import datetime
from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from umbel.common.files import exists, replace, write_private
from umbel.wire.credentials import Credentials

Host = str | IPv4Address | IPv6Address  # text is always a DNS name
TRUST_DOMAIN = "umbel.local"
CERTIFICATE_HOURS = 24.0
AUTHORITY_DAYS = 3650
RENEW_AFTER = 2 / 3  # share of a certificate's lifetime; the last third is left for retries
CLOCK_SKEW = datetime.timedelta(minutes=5)


def silo_id(trust_domain: str, name: str) -> str:
    return f"spiffe://{trust_domain}/silo/{name}"


def pool_id(trust_domain: str, name: str) -> str:
    """The identity that all devices of a pool share."""
    return f"spiffe://{trust_domain}/pool/{name}"


def server_id(trust_domain: str, namespace: str, job: str) -> str:
    return f"spiffe://{trust_domain}/hub/server/{namespace}/{job}"


def operator_id(trust_domain: str) -> str:
    return f"spiffe://{trust_domain}/hub/operator"


def observer_id(trust_domain: str) -> str:
    """The identity of `umbel run`, which may read ``/status`` and nothing else."""
    return f"spiffe://{trust_domain}/hub/observer"


def server_name(job: str, namespace: str) -> str:
    """Returns the DNS name in a server's certificate. Clients send it as SNI."""
    return f"{job}.{namespace}.umbel.internal"


def expires_at(path: Path) -> float:
    """Returns when the first certificate of a PEM file ends, in Unix time. Raises OSError, ValueError."""
    return expiry(path.read_bytes())


def expiry(pem: bytes) -> float:
    """Returns when the first certificate of PEM bytes ends, in Unix time. Raises ValueError."""
    return x509.load_pem_x509_certificate(pem).not_valid_after_utc.timestamp()


def validity(pem: bytes) -> tuple[float, float]:
    """Returns when the first certificate of PEM bytes begins and ends, in Unix time. Raises ValueError."""
    certificate = x509.load_pem_x509_certificate(pem)
    return certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()


def owner(path: Path) -> tuple[str, str]:
    """Returns whom a client certificate belongs to, as (kind, name): a silo or a pool. Raises OSError, ValueError."""
    uris = names_in(path.read_bytes(), x509.UniformResourceIdentifier)
    _, _, identity = (uris[0] if uris else "").removeprefix("spiffe://").partition("/")
    kind, _, name = identity.partition("/")
    return kind, name


def names_in(pem: bytes, kind: type[x509.DNSName] | type[x509.UniformResourceIdentifier]) -> list[str]:
    """Returns the alternative names of this kind in the first certificate of PEM bytes. Raises ValueError."""
    extensions = x509.load_pem_x509_certificate(pem).extensions
    try:
        return extensions.get_extension_for_class(x509.SubjectAlternativeName).value.get_values_for_type(kind)
    except x509.ExtensionNotFound:
        return []


def renew_at(path: Path) -> float:
    """Returns when the first certificate of a PEM file should be renewed, in Unix time. Raises OSError, ValueError."""
    return renewal(path.read_bytes())


def renewal(pem: bytes) -> float:
    """Returns when the first certificate of PEM bytes should be renewed, in Unix time. Raises ValueError."""
    certificate = x509.load_pem_x509_certificate(pem)
    start = certificate.not_valid_before_utc.timestamp()
    end = certificate.not_valid_after_utc.timestamp()
    return start + RENEW_AFTER * (end - start)


def with_issuer(pem: bytes, authorities: bytes) -> bytes:
    """Returns a server's certificate (PEM) with that of its issuer. Otherwise, OpenSSL looks for it in every handshake.

    Other content is returned as it is: a certificate that has its issuer, or whose issuer is not there.
    """
    try:
        first, *more = x509.load_pem_x509_certificates(pem)
        issuers = [
            authority
            for authority in x509.load_pem_x509_certificates(authorities)
            if not more and issued_by(first, authority)
        ]
    except ValueError:
        return pem
    return pem + b"".join(map(_pem, issuers[:1]))


def issued_by(certificate: x509.Certificate, authority: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(authority)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


@dataclass(frozen=True, slots=True)
class Authority:
    """A certificate authority that is kept in one directory, as ``ca.crt`` and ``ca.key``.

    ``ca.crt`` is the trust bundle that everybody gets. During a rotation it holds two CAs. The one whose key is
    in ``ca.key`` issues certificates.
    """

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey  # RSA only if a company has made it
    bundle: bytes

    @classmethod
    def create(cls, directory: Path) -> Authority:
        """Makes a new CA in ``directory``, which is created if needed. An existing CA stays in the
        bundle."""
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        trusted = directory / "ca.crt"
        authority = cls.generate(trusted.read_bytes() if exists(trusted) else b"")
        write_private(directory / "ca.key", authority.key_pem)
        replace(trusted, authority.bundle, mode=0o644)
        return authority

    @classmethod
    def generate(cls, older: bytes = b"") -> Authority:
        """Makes a new CA without writing it to disk. The first CA of the bundle ``older`` stays
        trusted."""
        key = ec.generate_private_key(ec.SECP256R1())
        certificate = _authority_certificate(key)
        kept = x509.load_pem_x509_certificates(older)[:1] if older else []
        return cls(certificate, key, b"".join(map(_pem, [certificate, *kept])))

    @classmethod
    def load(cls, directory: Path) -> Authority:
        """Reads a CA. Raises OSError if a file is missing, and ValueError if certificate and key do not
        match."""
        try:
            return cls.from_pem((directory / "ca.crt").read_bytes(), (directory / "ca.key").read_bytes())
        except ValueError as error:
            raise ValueError(f"{directory}: {error}") from None

    @classmethod
    def from_pem(cls, bundle: bytes, key_pem: bytes) -> Authority:
        """Loads an authority from a PEM bundle of CA certificates and the private key of one of them.

        Raises:
            ValueError: The key is not ECDSA or RSA, or belongs to no certificate in the bundle.
        """
        key = serialization.load_pem_private_key(key_pem, password=None)
        if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
            raise ValueError("not an ECDSA or RSA key")
        for certificate in x509.load_pem_x509_certificates(bundle):
            if certificate.public_key() == key.public_key():
                return cls(certificate, key, bundle)
        raise ValueError("ca.key does not match any CA in ca.crt")

    @property
    def key_pem(self) -> bytes:
        return _key_pem(self.key)

    def issue(
        self, directory: Path, uri: str, dns: Sequence[str] = (), hours: float = CERTIFICATE_HOURS
    ) -> Credentials:
        """Writes ``tls.crt``, ``tls.key`` and ``ca.crt`` of one identity into ``directory``.

        An existing key is kept. So a process that reads the files during a renewal always finds a matching pair.
        """
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        key_file = directory / "tls.key"
        if exists(key_file):
            key = _load_key(key_file)
        else:
            key = ec.generate_private_key(ec.SECP256R1())
            write_private(key_file, _key_pem(key))
        replace(directory / "ca.crt", self.bundle, mode=0o644)
        replace(directory / "tls.crt", _pem(self._sign(key.public_key(), uri, dns, hours)), mode=0o644)
        return Credentials(directory / "tls.crt", key_file, directory / "ca.crt")

    def sign_request(self, request: bytes, uri: str, hours: float = CERTIFICATE_HOURS) -> bytes:
        """Returns a client certificate (PEM) for the key of a PEM request. The names in the request are ignored.

        Raises ValueError if the request is malformed, has another kind of key, or was not signed by its own key.
        """
        csr = x509.load_pem_x509_csr(request)
        public = csr.public_key()
        if not isinstance(public, ec.EllipticCurvePublicKey) or not isinstance(public.curve, ec.SECP256R1):
            raise ValueError("the request's key is not ECDSA P-256")
        if not csr.is_signature_valid:
            raise ValueError("the request is not signed by its own key")
        return _pem(self._sign(public, uri, (), hours))

    def certify(self, public_pem: bytes, uri: str, hours: float = CERTIFICATE_HOURS) -> bytes:
        """Returns a client certificate (PEM) for a public key. The caller has made sure that the client owns it. Raises
        ValueError."""
        public = serialization.load_pem_public_key(public_pem)
        if not isinstance(public, ec.EllipticCurvePublicKey):
            raise ValueError("not an ECDSA key")
        return _pem(self._sign(public, uri, (), hours))

    def identity(self, uri: str, dns: Sequence[Host] = (), hours: float = CERTIFICATE_HOURS) -> tuple[bytes, bytes]:
        """Returns (certificate, key) of a new key, as PEM."""
        key = ec.generate_private_key(ec.SECP256R1())
        return _pem(self._sign(key.public_key(), uri, dns, hours)), _key_pem(key)

    def renewed(self, key_pem: bytes, uri: str, dns: Sequence[str] = (), hours: float = CERTIFICATE_HOURS) -> bytes:
        """Returns a new certificate (PEM) for an existing key. Raises ValueError."""
        return _pem(self._sign(_private_key(key_pem).public_key(), uri, dns, hours))

    def _sign(self, public: ec.EllipticCurvePublicKey, uri: str, dns: Sequence[Host], hours: float) -> x509.Certificate:
        now = datetime.datetime.now(datetime.UTC)
        usage = ExtendedKeyUsageOID.SERVER_AUTH if dns else ExtendedKeyUsageOID.CLIENT_AUTH
        hosts = (x509.DNSName(host) if isinstance(host, str) else x509.IPAddress(host) for host in dns)
        names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(uri), *hosts]
        builder = (
            x509.CertificateBuilder()
            .subject_name(_name("umbel member" if not dns else "umbel server"))
            .issuer_name(self.certificate.subject)
            .public_key(public)
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - CLOCK_SKEW)
            .not_valid_after(now + datetime.timedelta(hours=hours))
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_key_usage(signs_certificates=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage([usage]), critical=False)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
            .add_extension(self._key_identifier(), critical=False)
        )
        return builder.sign(self.key, hashes.SHA256())

    def _key_identifier(self) -> x509.AuthorityKeyIdentifier:
        """Returns the identifier of the CA's key. It has to equal the one in the CA's certificate, however that was
        computed."""
        for extension in self.certificate.extensions:
            if isinstance(extension.value, x509.SubjectKeyIdentifier):
                return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(extension.value)
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())


def new_request() -> tuple[bytes, bytes]:
    """Makes a new key. Returns (request, key) as PEM. The request names nobody, because the signer knows who sends
    it."""
    key = ec.generate_private_key(ec.SECP256R1())
    return request_for(_key_pem(key)), _key_pem(key)


def request_for(key_pem: bytes) -> bytes:
    """Returns a certificate signing request (PEM) for a key. Raises ValueError."""
    builder = x509.CertificateSigningRequestBuilder().subject_name(_name("umbel member"))
    return builder.sign(_private_key(key_pem), hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def _load_key(path: Path) -> ec.EllipticCurvePrivateKey:
    try:
        return _private_key(path.read_bytes())
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from None


def _private_key(pem: bytes) -> ec.EllipticCurvePrivateKey:
    key = serialization.load_pem_private_key(pem, password=None)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise ValueError("not an ECDSA key")
    return key


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def _key_pem(key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _name(common: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common)])


def _authority_certificate(key: ec.EllipticCurvePrivateKey) -> x509.Certificate:
    now = datetime.datetime.now(datetime.UTC)
    serial = x509.random_serial_number()
    # The CAs of a bundle need different names, because issuers are looked up by name.
    name = _name(f"umbel authority {serial & 0xFFFFFFFF:08x}")
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(serial)
        .not_valid_before(now - CLOCK_SKEW)
        .not_valid_after(now + datetime.timedelta(days=AUTHORITY_DAYS))
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(signs_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
