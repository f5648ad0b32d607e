"""Reads a CA from a PEM file: Umbel's own root, or a company's intermediate CA with its chain. Pure."""

import re

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from umbel.wire import pki
from umbel_operator.api import joining

MUTUAL_TLS = {x509.OID_SERVER_AUTH, x509.OID_CLIENT_AUTH}
PRIVATE_KEY = re.compile(rb"-----BEGIN ([A-Z ]*PRIVATE KEY)-----.+?-----END \1-----", re.DOTALL)


def read(text: bytes) -> pki.Authority:
    """Parses a CA's certificates and key, which may come in any order.

    Raises:
        ValueError: The PEM text holds no usable CA.
    """
    key = PRIVATE_KEY.search(text)
    if key is None:
        raise ValueError("it contains no private key")
    if b"ENCRYPTED" in key[0]:
        raise ValueError("its key is encrypted; decrypt it with `openssl pkey`")
    return pki.Authority.from_pem(PRIVATE_KEY.sub(b"", text), key[0])


def of(ca: pki.Authority) -> bytes:
    """Returns the certificate that signs, and its issuers up to the root, as PEM. TLS trusts only a chain that ends in
    a root. Raises ValueError."""
    others = x509.load_pem_x509_certificates(ca.bundle)
    chain = [ca.certificate]
    while chain[-1].issuer != chain[-1].subject:
        issuers = (
            other
            for other in others
            if other not in chain and joining.issued_by_one_of(chain[-1], _pem(other).decode())
        )
        issuer = next(issuers, None)
        if issuer is None:
            raise ValueError(
                f"the certificate of {chain[-1].issuer.rfc4514_string()} is missing; add all certificates up to the "
                "root"
            )
        chain.append(issuer)
    return b"".join(map(_pem, chain))


def check(chain: bytes, now: float) -> None:
    """Checks that TLS would accept the certificates that the chain's first certificate signs.

    Raises:
        ValueError: If a certificate of the chain is not valid now, or may not be used as such a CA.
    """
    for below, certificate in enumerate(x509.load_pem_x509_certificates(chain)):
        name = certificate.subject.rfc4514_string()
        start = certificate.not_valid_before_utc
        end = certificate.not_valid_after_utc
        if not start.timestamp() <= now < end.timestamp():
            raise ValueError(f"{name} is valid only from {start:%Y-%m-%d} to {end:%Y-%m-%d}")
        values = [extension.value for extension in certificate.extensions]
        basic = next((value for value in values if isinstance(value, x509.BasicConstraints) and value.ca), None)
        if basic is None or any(isinstance(value, x509.KeyUsage) and not value.key_cert_sign for value in values):
            raise ValueError(f"{name} may not sign certificates; it needs CA:TRUE and keyCertSign")
        if basic.path_length is not None and basic.path_length < below:
            raise ValueError(f"{name} allows {basic.path_length} CAs below it, and there are {below}")
        if any(isinstance(value, x509.ExtendedKeyUsage) and not {*value} >= MUTUAL_TLS for value in values):
            raise ValueError(f"the extended key usage of {name} needs both serverAuth and clientAuth")


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(Encoding.PEM)
