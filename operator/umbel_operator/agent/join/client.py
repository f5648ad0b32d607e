"""Calls the hub's join service. The agent trusts only the CAs in its bundle for these calls."""

import contextlib
import email.utils
import json
import ssl
import tempfile
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import aiohttp
from cryptography import x509

from umbel.common.files import write_private
from umbel.wire import proxies
from umbel.wire.http.proxy_errors import without_password
from umbel.wire.pki import CLOCK_SKEW
from umbel_operator.agent.decisions.joining import HubMembership, JoinError, Removed
from umbel_operator.agent.outlet import own_calls
from umbel_operator.agent.values.identity import load_key
from umbel_operator.api import joining
from umbel_operator.api.conditions import MESSAGE_CHARACTERS, timestamp
from umbel_operator.tunnel import protocol
from umbel_operator.tunnel.dial import with_hop

CALL_SECONDS = 60.0
# OpenSSL's verification codes.
NOT_YET_VALID = 9
EXPIRED = 10


async def join(membership: HubMembership, token: str, now: float) -> HubMembership:
    """Returns the membership with what the hub has given. Raises JoinError. The call may be repeated with the same
    key."""
    key = load_key(membership.key.encode())
    request = joining.request(key, membership.trust_domain, membership.silo)
    body = {"silo": membership.silo, "token": token, "request": request}
    return await _call(membership, joining.JOIN_PATH, body, now)


async def renew(membership: HubMembership, now: float) -> HubMembership:
    """Renews the membership at the hub's join service.

    Raises:
        Removed: If the hub has removed the silo.
        JoinError: If the renewal fails for another reason.
    """
    return await _call(membership, joining.RENEW_PATH, {}, now)


def _proxy(membership: HubMembership) -> contextlib.AbstractAsyncContextManager[str | None]:
    """Returns a context manager for the URL of the proxy that leads to the join service. Raises JoinError."""
    entrance = membership.entrance()
    if entrance is not None:
        return own_calls.proxy_to(protocol.JOIN, lambda: entrance)
    parts = urlsplit(membership.url)
    try:
        return contextlib.nullcontext(proxies.proxy_for(parts.hostname or "", parts.port or 443))
    except proxies.ProxyError as error:
        raise JoinError(str(error)) from None


async def _call(membership: HubMembership, path: str, body: dict[str, str], now: float) -> HubMembership:
    context = _make_tls_context(membership)
    timeout = aiohttp.ClientTimeout(total=CALL_SECONDS)
    url = membership.url.replace(protocol.SCHEME, "https://", 1) + path
    try:
        async with (
            _proxy(membership) as proxy,
            aiohttp.ClientSession(timeout=timeout, middlewares=(without_password, with_hop)) as session,
            session.post(url, json=body, ssl=context, server_hostname=joining.SERVER_NAME, proxy=proxy) as response,
        ):
            answer = await _read_json(response)
            status = response.status
            date = response.headers.get("Date")
    except aiohttp.ClientConnectorCertificateError as error:
        raise _trust_error(membership, error.certificate_error, now) from None
    except (aiohttp.ClientError, TimeoutError, OSError) as error:
        message = f"{membership.url}: the hub is not reachable ({str(error) or type(error).__name__})"
        raise JoinError(message, temporary=True) from None
    fault = clock_fault(date, now)
    if fault is not None:
        raise JoinError(fault, temporary=True)
    if status != 200:
        reason = _printable(answer.get("reason"))
        message = _printable(answer.get("message")) or f"the hub answered {status}"
        if reason == joining.REMOVED:
            raise Removed(message)
        raise JoinError(f"{reason or status}: {message}", temporary=status == 429 or status >= 500)
    try:
        admitted = membership.given(answer["certificate"], answer["authorities"], answer["kubeconfig"])
    except KeyError as error:
        raise JoinError(f"{membership.url}: the hub's answer has no {error.args[0]}; is that a join service?") from None
    fault = certificate_fault(admitted)
    if fault is not None:
        raise JoinError(f"the join certificate issued by the hub cannot be used: {fault}")
    return admitted


def clock_fault(date: str | None, now: float) -> str | None:
    """Compares this machine's clock with the ``Date`` of the hub's answer. Returns None if they agree."""
    try:
        hub_time = email.utils.parsedate_to_datetime(date or "").timestamp()
    except ValueError:
        return None
    return skew_fault(hub_time, now)


def skew_fault(hub_time: float, now: float) -> str | None:
    """Like `clock_fault`, for the hub's time as a number."""
    if abs(hub_time - now) <= CLOCK_SKEW.total_seconds():
        return None
    direction = "slow" if now < hub_time else "fast"
    return f"this machine's clock is {direction}: it says {timestamp(now)}, and the hub's {timestamp(hub_time)}; set it"


def certificate_fault(membership: HubMembership) -> str | None:
    """Returns why the certificate cannot be this agent's; None if it can."""
    try:
        certificate = x509.load_pem_x509_certificate(membership.certificate.encode())
        issued = joining.issued_by_one_of(certificate, membership.authorities)
    except ValueError:
        return "it cannot be read"
    if certificate.public_key() != load_key(membership.key.encode()).public_key():
        return "it is for another key"
    expected = joining.agent_id(membership.trust_domain, membership.silo)
    if joining.names_of(certificate) != [expected]:
        return f"it is not for {expected} alone"
    return None if issued else "none of the hub's CAs signed it"


def _make_tls_context(membership: HubMembership) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(cadata=membership.authorities)
    if membership.certificate:
        with tempfile.TemporaryDirectory() as folder:
            pair = Path(folder) / "pair.pem"  # OpenSSL reads a key only from a file
            write_private(pair, (membership.certificate + membership.key).encode())
            context.load_cert_chain(pair)
    return context


def _trust_error(membership: HubMembership, error: Exception, now: float) -> JoinError:
    code = getattr(error, "verify_code", None)
    if code in (NOT_YET_VALID, EXPIRED):
        how = "not valid yet" if code == NOT_YET_VALID else "no longer valid"
        message = f"the hub's certificate is {how} by this machine's clock, {timestamp(now)}; set the clock"
        return JoinError(message, temporary=True)
    return JoinError(
        f"{membership.url}: the server at this URL is not the hub that invited this silo ({error}); check the URL, or "
        "ask for a new bundle"
    )


def _printable(value: object) -> str:
    """Removes control characters and bounds the length, because the text is shown in a terminal."""
    return "".join(c if c.isprintable() else " " for c in str(value or ""))[:MESSAGE_CHARACTERS]


async def _read_json(response: aiohttp.ClientResponse) -> dict[str, Any]:
    try:
        content = json.loads(await response.text())
    except ValueError, RecursionError:
        return {}
    return content if isinstance(content, dict) else {}
