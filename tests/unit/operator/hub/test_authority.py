"""The federation's certificate authority: which certificates it signs, for which names, and how often."""

import time
from base64 import b64encode
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID

from umbel.wire import pki
from umbel_operator.hub.ca.hub_ca import CA_SECRET, HubCA, load_or_create
from umbel_operator.hub.observed import TlsFiles
from umbel_operator.hub.settings import HubSettings
from umbel_operator.kube import ApiError

SETTINGS = HubSettings()
MADE = pki.Authority.generate()
HOUR = 3600.0


@pytest.fixture
def authority() -> HubCA:
    return HubCA(MADE, SETTINGS)


def csr(*names: x509.GeneralName, key: Any = None) -> str:
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "hospital-z")])
    builder = x509.CertificateSigningRequestBuilder().subject_name(subject)
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()


def client(request: str | None, certificate: str | None = None, silo: str = "hospital-a") -> dict[str, Any]:
    spec = {"silo": silo, **({"certificate": certificate} if certificate else {})}
    return {"spec": spec, "status": {"certificateRequest": request} if request else {}}


def signed(authority: HubCA, request: str, now: float | None = None, **more: Any) -> str:
    found, faults = authority.certificates({"c": client(request, **more)}, now or time.time())
    assert not faults
    return found["c"]


def alternative_names(pem: str) -> list[Any]:
    certificate = x509.load_pem_x509_certificate(pem.encode())
    return list(certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value)


@pytest.mark.parametrize(
    "asked",
    [
        [],
        [x509.UniformResourceIdentifier("spiffe://umbel.local/silo/hospital-b")],
        [x509.UniformResourceIdentifier("spiffe://umbel.local/hub/operator")],
        [x509.DNSName("digits.default.umbel.internal")],
    ],
)
def test_a_silos_certificate_has_only_the_silos_name(authority: HubCA, asked: list[Any]) -> None:
    pem = signed(authority, csr(*asked))
    assert alternative_names(pem) == [x509.UniformResourceIdentifier("spiffe://umbel.local/silo/hospital-a")]
    certificate = x509.load_pem_x509_certificate(pem.encode())
    certificate.verify_directly_issued_by(MADE.certificate)
    assert not certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    assert "hospital-z" not in certificate.subject.rfc4514_string()


def rsa_request() -> str:
    return csr(key=rsa.generate_private_key(65537, 2048))


def other_curve() -> str:
    return csr(key=ec.generate_private_key(ec.SECP384R1()))


def of_another_key() -> str:
    """A request that was not signed by its own key."""
    der = bytearray(x509.load_pem_x509_csr(csr().encode()).public_bytes(serialization.Encoding.DER))
    der[-1] ^= 1
    return pem_of(der)


def unheard_of_curve() -> str:
    """A key on the curve Prime239v2. The library reports only later that it does not know the curve."""
    der = x509.load_pem_x509_csr(csr().encode()).public_bytes(serialization.Encoding.DER)
    p256 = bytes.fromhex("2a8648ce3d030107")
    assert p256 in der
    return pem_of(der.replace(p256, p256[:-1] + b"\x05"))


def pem_of(der: bytes) -> str:
    return "-----BEGIN CERTIFICATE REQUEST-----\n" + b64encode(der).decode() + "\n-----END CERTIFICATE REQUEST-----\n"


@pytest.mark.parametrize(
    "make", [lambda: "garbage", lambda: "\x00", rsa_request, other_curve, of_another_key, unheard_of_curve]
)
def test_invalid_requests_are_refused(authority: HubCA, make: Any) -> None:
    good = client(csr())
    found, faults = authority.certificates({"bad": client(make()), "good": good}, time.time())
    assert set(found) == {"good"}
    assert set(faults) == {"bad"}
    again, _ = authority.certificates({"bad": client(make(), certificate=found["good"])}, time.time())
    assert again == {"bad": found["good"]}, "what it has, it keeps"


def test_without_a_request_nothing_is_signed(authority: HubCA) -> None:
    assert authority.certificates({"c": client(None)}, time.time()) == ({}, {})


def test_a_certificate_is_renewed_after_two_thirds_of_its_life(authority: HubCA) -> None:
    request, now = csr(), time.time()
    first = signed(authority, request, now)
    assert signed(authority, request, now + 15.9 * HOUR, certificate=first) == first
    assert signed(authority, request, now + 16.1 * HOUR, certificate=first) != first


def test_a_new_key_or_authority_causes_a_new_certificate(authority: HubCA) -> None:
    first = signed(authority, csr())
    request = csr()
    second = signed(authority, request, certificate=first)
    assert second != first
    foreign = pki.Authority.generate().sign_request(request.encode(), "spiffe://umbel.local/silo/hospital-a").decode()
    anew = signed(authority, request, certificate=foreign)
    x509.load_pem_x509_certificate(anew.encode()).verify_directly_issued_by(MADE.certificate)


# ---- the servers


def secret(tls: TlsFiles) -> dict[str, Any]:
    data = {"tls.crt": tls.certificate, "tls.key": tls.key, "ca.crt": tls.bundle}
    return {"data": {name: b64encode(text.encode()).decode() for name, text in data.items()}}


def test_a_servers_certificate_has_its_jobs_name(authority: HubCA) -> None:
    tls = authority.tls("default", "digits", None, time.time())
    assert set(alternative_names(tls.certificate)) == {
        x509.UniformResourceIdentifier(pki.server_id("umbel.local", "default", "digits")),
        x509.DNSName("digits.default.umbel.internal"),
    }
    assert tls.bundle == MADE.bundle.decode()


def test_a_server_keeps_its_certificate_and_later_its_key(authority: HubCA) -> None:
    now = time.time()
    first = authority.tls("default", "digits", None, now)
    assert authority.tls("default", "digits", secret(first), now + 15 * HOUR) == first
    second = authority.tls("default", "digits", secret(first), now + 17 * HOUR)
    assert second.certificate != first.certificate
    assert second.key == first.key


def test_a_server_gets_a_new_certificate_for_another_name(authority: HubCA) -> None:
    now, name = time.time(), "http.digits.default.umbel.internal"
    first = authority.tls("default", "digits", None, now)
    second = authority.tls("default", "digits", secret(first), now, [name])
    assert set(alternative_names(second.certificate)) == {*alternative_names(first.certificate), x509.DNSName(name)}
    assert second.key == first.key
    assert authority.tls("default", "digits", secret(second), now, [name]) == second


@pytest.mark.parametrize("data", [{}, {"tls.crt": ""}, {"tls.crt": b64encode(b"x").decode()}])
def test_a_damaged_secret_is_repaired(authority: HubCA, data: dict[str, str]) -> None:
    assert "BEGIN CERTIFICATE" in authority.tls("default", "digits", {"data": data}, time.time()).certificate


def test_a_new_authority_signs_the_servers_existing_keys(authority: HubCA) -> None:
    first = authority.tls("default", "digits", None, time.time())
    rotated = HubCA(pki.Authority.generate(MADE.bundle), SETTINGS)
    second = rotated.tls("default", "digits", secret(first), time.time())
    assert second.key == first.key
    assert second.bundle.count("BEGIN CERTIFICATE") == 2


def test_the_operators_tls_context_is_kept_until_its_renewal(authority: HubCA) -> None:
    now = time.time()
    context = authority.context(now)
    assert authority.context(now + 15 * HOUR) is context
    assert authority.context(now + 17 * HOUR) is not context


# ---- its key


class Api:
    """An API server with one Secret, and another operator that may write it first."""

    def __init__(self, *, late: bool = False) -> None:
        self.secret: dict[str, Any] | None = None
        self.late = late

    async def get(self, *_: object) -> dict[str, Any] | None:
        return self.secret

    async def list(self, *_: Any) -> tuple[()]:
        return ()

    async def create(self, obj: dict[str, Any]) -> dict[str, Any]:
        if self.late:
            made = pki.Authority.generate()
            data = {"ca.crt": made.bundle, "ca.key": made.key_pem}
            self.secret = {"data": {name: b64encode(pem).decode() for name, pem in data.items()}}
            raise ApiError(409, "AlreadyExists", "there is one")
        self.secret = obj
        return obj


async def test_the_authority_is_made_once() -> None:
    api = Api()
    first = await load_or_create(api, SETTINGS)  # type: ignore[arg-type]
    assert api.secret is not None
    assert api.secret["metadata"]["name"] == CA_SECRET
    assert api.secret["metadata"]["namespace"] == "umbel-system"
    second = await load_or_create(api, SETTINGS)  # type: ignore[arg-type]
    assert first.bundle == second.bundle


async def test_the_second_of_two_operators_uses_the_first_ones_authority() -> None:
    api = Api(late=True)
    found = await load_or_create(api, SETTINGS)  # type: ignore[arg-type]
    assert api.secret is not None
    assert b64encode(found.bundle.encode()).decode() == api.secret["data"]["ca.crt"]


def test_a_key_that_does_not_fit_the_servers_certificate_is_replaced(authority: HubCA) -> None:
    now = time.time()
    right = authority.tls("default", "digits", None, now)
    _, other = pki.Authority.generate().identity("spiffe://x/y")
    data = {"tls.crt": right.certificate.encode(), "tls.key": other, "ca.crt": right.bundle.encode()}
    secret = {"data": {name: b64encode(text).decode() for name, text in data.items()}}
    mended = authority.tls("default", "digits", secret, now)
    own = x509.load_pem_x509_certificate(mended.certificate.encode()).public_key()
    assert serialization.load_pem_private_key(mended.key.encode(), None).public_key() == own


def test_an_unreadable_key_in_the_servers_secret_does_not_stop_all_passes(authority: HubCA) -> None:
    now = time.time()
    right = authority.tls("default", "digits", None, now)
    data = {"tls.crt": b"", "tls.key": b"changed by hand", "ca.crt": right.bundle.encode()}
    secret = {"data": {name: b64encode(text).decode() for name, text in data.items()}}
    assert "PRIVATE KEY" in authority.tls("default", "digits", secret, now).key
