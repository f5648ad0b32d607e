"""The federation's certificate authority.

Its key is in a Secret of the hub's namespace. The CA signs the certificates of servers and silos, and the
operator's own.
"""

import asyncio
import contextlib
import ssl
import tempfile
import time
from base64 import b64decode
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

from umbel.common.files import write_private
from umbel.errors import UmbelError
from umbel.wire import pki
from umbel_operator.api.client_status import read_client_status
from umbel_operator.api.joining import parse_ip
from umbel_operator.hub.ca import rotation
from umbel_operator.hub.ca.rotation import CA_SECRET
from umbel_operator.hub.observed import Object, TlsFiles
from umbel_operator.hub.settings import HubSettings
from umbel_operator.kube import SECRET, SILO, ApiError, Kube
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs

KEEP_SECONDS = 5.0


class MissingCA(UmbelError):
    """The hub has lost the CA that its silos trust."""


def is_loss(error: Exception) -> bool:
    """Whether an error of reading the CA means that a new operator could not start. An outage does not."""
    return isinstance(error, MissingCA | ValueError) or (isinstance(error, ApiError) and error.status == 403)


async def load_or_create(kube: Kube, settings: HubSettings) -> HubCA:
    """Reads the hub's CA, or makes it for a new hub. If two operators start at once, the second one uses the first
    one's. Raises MissingCA."""
    while True:
        live = await kube.get(SECRET, CA_SECRET, settings.namespace)
        if live is not None:
            return HubCA(rotation.keys_of(live).ca(), settings)
        if any(map(rotation.may_trust_a_ca, await kube.list(SILO))):
            raise MissingCA(rotation.missing_message(settings.namespace))
        try:
            await kube.create(rotation.new_secret_of(rotation.new_keys(), settings.namespace))
        except ApiError as error:
            if error.status != 409:
                raise


async def keep(
    kube: Kube, settings: HubSettings, ca: HubCA, replaced: Callable[[], None], report_loss: Callable[[bool], None]
) -> None:
    """Runs forever. Reads the Secret again and again, because an administrator may replace the CA, and
    continues a rotation when its next phase is due. ``replaced`` is called after every change, and ``report_loss``
    with whether the Secret is missing or damaged."""
    while True:
        try:
            if await _refresh(kube, settings, ca):
                replaced()
            report_loss(False)
        except (ApiError, AccessError, ValueError) as error:
            if is_loss(error):
                report_loss(True)
            logs.warning("the CA's Secret was not read; the previous CA is still in use", error=str(error))
        await asyncio.sleep(KEEP_SECONDS)


async def _refresh(kube: Kube, settings: HubSettings, ca: HubCA) -> bool:
    """Returns whether the CA has changed. The Secret is written only if nobody else has written it meanwhile."""
    live = await kube.get(SECRET, CA_SECRET, settings.namespace)
    if live is None:
        raise ValueError(f"Secret {CA_SECRET} not found; restore it with `umbel hub ca restore`")
    keys = rotation.keys_of(live)
    following = rotation.next_phase(keys, time.time())
    if following is not None:
        body = rotation.secret_of(following, settings.namespace)
        body["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"]
        await kube.patch(SECRET, CA_SECRET, settings.namespace, body)
        logs.info("the rotation of the CA has reached its next phase", state=following.phase)
        keys = following
    return ca.replace(keys.ca())


class HubCA:
    """The hub's certificate authority. It signs certificates, and makes the TLS context with which the operator calls
    the servers."""

    def __init__(self, ca: pki.Authority, settings: HubSettings) -> None:
        self._ca = ca
        self._settings = settings
        self._context: ssl.SSLContext | None = None
        self._renew_at = 0.0
        self._replaced = asyncio.Event()
        self.version = 0

    @property
    def bundle(self) -> str:
        return self._ca.bundle.decode()

    def replace(self, ca: pki.Authority) -> bool:
        """Returns False if the CA is the same as before."""
        if (ca.bundle, ca.key_pem) == (self._ca.bundle, self._ca.key_pem):
            return False
        self._ca = ca
        self._context = None
        self.version += 1
        self._replaced.set()
        self._replaced = asyncio.Event()
        return True

    async def changed(self, version: int, seconds: float) -> None:
        """Returns when ``version`` is not current any more, or when the time is up."""
        if self.version == version:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._replaced.wait()

    def certify(self, public_key: str, uri: str) -> str:
        """Returns a certificate for the public key (PEM) of a caller that has proved to own the private one."""
        return self._ca.certify(public_key.encode(), uri, self._settings.certificate_hours).decode()

    def served(self, dns: str, hours: float) -> tuple[bytes, bytes]:
        """Returns certificate and key of a service of the hub itself."""
        return self._ca.identity(pki.operator_id(self._settings.trust_domain), [dns], hours)

    def for_entrance(self, host: str) -> tuple[bytes, bytes]:
        """Returns certificate and key for the outer TLS. An ingress gets them, so they name no part of the hub."""
        uri = f"spiffe://{self._settings.trust_domain}/entrance"
        return self._ca.identity(uri, [parse_ip(host) or host], self._settings.certificate_hours)

    def tls(
        self, namespace: str, job: str, secret: Object | None, now: float, more_names: Sequence[str] = ()
    ) -> TlsFiles:
        """Returns the server's certificate, taken from its Secret if it is still good. A missing or old one, or one of
        another CA, is replaced; the key stays. So is one without a name of ``more_names``, which the server has
        besides its usual one. A key that does not fit the certificate, or cannot be read, is replaced too."""
        data = {name: b64decode(text) for name, text in ((secret or {}).get("data") or {}).items()}
        certificate = data.get("tls.crt", b"")
        key = data.get("tls.key", b"")
        key = key if _fits_key(certificate, key) else b""
        good = certificate and key and now < _renew_at_or_now(certificate) and _names(certificate, more_names)
        if good and data.get("ca.crt") == self._ca.bundle:
            return TlsFiles(certificate.decode(), key.decode(), self.bundle)
        uri = pki.server_id(self._settings.trust_domain, namespace, job)
        dns = [pki.server_name(job, namespace), *more_names]
        hours = self._settings.certificate_hours
        if key:
            certificate = self._ca.renewed(key, uri, dns, hours)
        else:
            certificate, key = self._ca.identity(uri, dns, hours)
        return TlsFiles(certificate.decode(), key.decode(), self.bundle)

    def certificates(self, clients: Mapping[str, Object], now: float) -> tuple[dict[str, str], dict[str, str]]:
        """Returns the certificate that each FederatedClient is to have, and why requests were refused, both by name."""
        found = {}
        faults = {}
        for name, client in clients.items():
            current = client["spec"].get("certificate") or ""
            try:
                current = self._certificate(client, current, now)
            except KeyboardInterrupt, SystemExit:
                raise
            # A silo may send anything as its request. The library does not always raise ValueError for it, and a panic
            # of its native code is not even an Exception.
            except BaseException as error:
                faults[name] = str(error) or type(error).__name__
            if current:
                found[name] = current
        return found, faults

    def _certificate(self, client: Object, current: str, now: float) -> str:
        request = read_client_status(client).certificate_request
        if not request or (current and self._fits(current, request, now)):
            return current
        uri = pki.silo_id(self._settings.trust_domain, client["spec"]["silo"])
        return self._ca.sign_request(request.encode(), uri, self._settings.certificate_hours).decode()

    def _fits(self, certificate: str, request: str, now: float) -> bool:
        """Whether the certificate is for the request's key and was signed by this CA, and need not be renewed
        yet."""
        try:
            have = x509.load_pem_x509_certificate(certificate.encode())
            signing_request = x509.load_pem_x509_csr(request.encode())
        except ValueError:
            return False
        same_key = _public_pem(have.public_key()) == _public_pem(signing_request.public_key())
        return same_key and have.issuer == self._ca.certificate.subject and now < _renew_at_or_now(certificate.encode())

    def context(self, now: float) -> ssl.SSLContext:
        """Returns the TLS context for calls to the servers. It is replaced at two thirds of its certificate's life."""
        if self._context is None or now >= self._renew_at:
            uri = pki.operator_id(self._settings.trust_domain)
            certificate, key = self._ca.identity(uri, hours=self._settings.certificate_hours)
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.minimum_version = ssl.TLSVersion.TLSv1_3
            context.load_verify_locations(cadata=self.bundle)
            with tempfile.TemporaryDirectory() as folder:
                write_private(Path(folder) / "pair.pem", certificate + key)  # OpenSSL reads a key only from a file
                context.load_cert_chain(Path(folder) / "pair.pem")
            self._renew_at = _renew_at_or_now(certificate)
            self._context = context
        return self._context


def _renew_at_or_now(pem: bytes) -> float:
    try:
        return pki.renewal(pem)
    except ValueError:
        return 0.0


def _fits_key(certificate: bytes, key: bytes) -> bool:
    """Whether the key can be read and is that of the certificate, if there is one."""
    try:
        public = serialization.load_pem_private_key(key, None).public_key()
        return not certificate or _public_pem(x509.load_pem_x509_certificate(certificate).public_key()) == _public_pem(
            public
        )
    except ValueError, TypeError, UnsupportedAlgorithm:
        return False


def _names(pem: bytes, wanted: Sequence[str]) -> bool:
    """Whether the certificate is for all of these DNS names. Most jobs need none; then it is not parsed."""
    return not wanted or {*wanted} <= {*pki.names_in(pem, x509.DNSName)}


def _public_pem(key: object) -> bytes:
    return key.public_bytes(  # type: ignore[attr-defined,no-any-return]
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
