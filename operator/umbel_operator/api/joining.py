"""What hub and silo agree on about joining: names, paths, and the bundle that an administrator carries to the silo."""

import hashlib
import ipaddress
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from umbel.errors import UmbelError
from umbel.manifest import document
from umbel.manifest.errors import JobError
from umbel.manifest.yaml_io import UniqueKeyLoader
from umbel_operator.tunnel.protocol import SCHEME

JOIN_PATH = "/v1/join"
RENEW_PATH = "/v1/renew"
# The name in the join service's certificate. It does not depend on the address that a silo connects to.
SERVER_NAME = "join.umbel.internal"
BUNDLE_KIND = "JoinBundle"
MAX_NAME = 50  # the longest name of a silo, as in the CustomResourceDefinition
ACCEPT_EXPIRED = 0x200000  # X509_V_FLAG_NO_CHECK_TIME of OpenSSL, which Python's ssl module does not define
SILO_NAME = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?")
DNS_NAME = r"(?:[a-z0-9][-a-z0-9]{0,62}\.)*[a-z][-a-z0-9]{0,62}"
IP_ADDRESS = r"[0-9.]+|\[[0-9a-f.]*:[0-9a-f:.]+\]"
ENTRANCE = re.compile(rf"{SCHEME}(?:{DNS_NAME}|(?P<ip>{IP_ADDRESS}))(?::(?P<port>[0-9]{{1,5}}))?/?")

# Reasons why a request was refused.
TOKEN_NOT_VALID = "TokenNotValid"
TOKEN_USED = "TokenUsed"
INVITATION_EXPIRED = "InvitationExpired"
REQUEST_NOT_VALID = "RequestNotValid"
REMOVED = "Removed"
THROTTLED = "Throttled"
UNAVAILABLE = "Unavailable"


class BundleError(UmbelError):
    """Raised when an invitation bundle cannot be used.

    The message is one line that names the file and the field, what is wrong, and what would be right.
    """


@dataclass(frozen=True, slots=True)
class Bundle:
    """An invitation: what a silo's agent needs to join a hub.

    Attributes:
        url: The address of the join service, or a wss:// address of the hub's entrance.
        authorities: The only CAs that the silo trusts to identify the join service, as PEM.
        expires: When the invitation expires, for display only. The hub decides whether it has expired.
    """

    silo: str
    url: str
    trust_domain: str
    authorities: str
    token: str
    expires: str

    def text(self) -> str:
        return yaml.safe_dump(
            {
                "kind": BUNDLE_KIND,
                "silo": self.silo,
                "url": self.url,
                "trustDomain": self.trust_domain,
                "token": self.token,
                "expires": self.expires,
                "authorities": self.authorities,
            },
            sort_keys=False,
        )


def read_bundle(path: Path) -> Bundle:
    """Reads and validates the file that `umbel silo invite` has written.

    Raises:
        BundleError: If the file cannot be read, or is not a valid bundle.
    """
    try:
        content = document.read(path, "specify the file created by `umbel silo invite`", UniqueKeyLoader)
    except JobError as error:
        raise BundleError(str(error)) from None
    if not isinstance(content, dict) or content.get("kind") != BUNDLE_KIND:
        raise BundleError(f"{path}: kind: is not {BUNDLE_KIND}; specify the file created by `umbel silo invite`")
    fields = ("silo", "url", "trustDomain", "authorities", "token", "expires")
    for name in fields:
        if not isinstance(content.get(name), str) or not content[name]:
            raise BundleError(f"{path}: {name}: is missing; ask the hub's administrator to invite the silo again")
    unknown = sorted(map(str, content.keys() - {*fields, "kind"}))
    if unknown:
        raise BundleError(f"{path}: {unknown[0]}: unknown field; remove it")
    silo, url, domain, authorities, token, expires = (content[name] for name in fields)
    fault = silo_fault(silo)
    if fault is not None:
        raise BundleError(f"{path}: silo: {fault}")
    if not url.startswith("https://") and not is_entrance(url):
        raise BundleError(f"{path}: url: {url} is not an https:// address, nor wss://host[:port] of an entrance")
    try:
        x509.load_pem_x509_certificates(authorities.encode())
    except ValueError, x509.InvalidVersion:
        raise BundleError(
            f"{path}: authorities: invalid certificates; use the file exactly as it was printed"
        ) from None
    return Bundle(
        silo=silo, url=url.rstrip("/"), trust_domain=domain, authorities=authorities, token=token, expires=expires
    )


def is_entrance(url: str) -> bool:
    """Whether this is the URL of an entrance. Its host is a DNS name or an IP address."""
    match = ENTRANCE.fullmatch(url)
    if match is None or (match["ip"] and parse_ip(match["ip"].strip("[]")) is None):
        return False
    return 0 < int(match["port"] or 443) < 65536


def parse_ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Returns None if the host is no IP address."""
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def is_cluster_name(host: str) -> bool:
    """Whether the host names a Service, which only the pods of its cluster can look up."""
    return host.endswith((".svc", ".svc.cluster.local"))


def silo_fault(name: str) -> str | None:
    """Returns why this cannot be a silo's name; None if it can."""
    if len(name) <= MAX_NAME and SILO_NAME.fullmatch(name):
        return None
    return f"{name!r} is not a valid silo name; use at most {MAX_NAME} lowercase letters, digits and '-'"


def agent_id(trust_domain: str, silo: str) -> str:
    """Returns the only name in a join certificate. Names of members begin with ``/silo/``, so the two cannot be
    confused."""
    return f"spiffe://{trust_domain}/silo-agent/{silo}"


def hashed(token: str) -> str:
    """Returns the hash that the hub stores. A token has 128 random bits, so it cannot be guessed from its hash."""
    return hashlib.sha256(token.encode(errors="surrogatepass")).hexdigest()  # JSON allows half a surrogate pair


def request(key: ec.EllipticCurvePrivateKey, trust_domain: str, silo: str) -> str:
    """Returns the signing request (PEM) for an agent's join key."""
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "umbel agent")])
    name = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(agent_id(trust_domain, silo))])
    builder = x509.CertificateSigningRequestBuilder().subject_name(subject).add_extension(name, critical=False)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()


def names_of(certificate: x509.Certificate | x509.CertificateSigningRequest) -> list[str]:
    """Returns all alternative names. A name that is not a URI is returned as a text that equals no name of Umbel's."""
    try:
        alternative_names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    return [
        str(n.value) if isinstance(n, x509.UniformResourceIdentifier) else f"another name: {n!r}"
        for n in alternative_names
    ]


def public_part(key: Any) -> str:
    """Returns the PEM of a public key, under which a silo is registered."""
    pem: bytes = key.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    return pem.decode()


def issued_by_one_of(certificate: x509.Certificate, authorities: str) -> bool:
    for issuer in x509.load_pem_x509_certificates(authorities.encode()):
        try:
            certificate.verify_directly_issued_by(issuer)
        except ValueError, TypeError, InvalidSignature:
            continue
        return True
    return False
