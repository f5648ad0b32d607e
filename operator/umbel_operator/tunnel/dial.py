"""Opens a tunnel from a silo to the hub's entrance.

A proxy, an ingress and the entrance lie on the route, each with another owner. So every failure names its hop.
"""

import asyncio
import contextlib
import functools
import os
import re
import ssl
import time
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import unquote, urlsplit

import aiohttp
from cryptography.hazmat.primitives.asymmetric import ec

from umbel.common.files import stamp
from umbel.errors import UmbelError
from umbel.wire import proxies, refused_passwords
from umbel.wire.address import join as join_address
from umbel_operator.tunnel import carry, password_guard, protocol

OPEN_SECONDS = 20.0  # less than a call to the API server may take, so that its error is the one with the hop
NAME = "name"
PROXY = "proxy"
CONNECTION = "connection"
TLS = "outer TLS"
WEBSOCKET = "WebSocket"
IDENTITY = "identity"
TARGET = "target"
REFUSED_AT = {protocol.NOT_JOINED: IDENTITY, protocol.UNKNOWN_TARGET: TARGET, protocol.UNREACHABLE: TARGET}
CA_VARIABLE = "SSL_CERT_FILE"
# OpenSSL's verification codes.
NOT_YET_VALID = 9
EXPIRED = 10
OTHER_NAME = (62, 64)  # another DNS name, or another IP address
UNKNOWN_CA = (2, 7, 18, 19, 20, 21)  # 7: a known CA has the same name, but another key
INGRESS = "the hub's ingress"
FAULT_HEADER = "Umbel-Tunnel-Fault"


class TunnelError(UmbelError):
    """Raised when a tunnel could not be opened.

    Attributes:
        hop: The step that failed, as one of the constants above.
        fault: What went wrong, and how to fix it.
    """

    def __init__(self, hop: str, fault: str) -> None:
        super().__init__(f"the connection to the hub fails at the step '{hop}': {fault}")
        self.hop = hop
        self.fault = fault


@dataclass(frozen=True, slots=True)
class Entrance:
    """A hub's entrance, as one silo knows it.

    Attributes:
        url: Has the form wss://host[:port].
        authorities: The hub's CAs in PEM format, which are trusted in addition to this machine's CAs.
        key: The silo's registered key, or None before the silo has joined.
    """

    url: str
    authorities: str
    silo: str = ""
    key: ec.EllipticCurvePrivateKey | None = field(default=None, repr=False)

    @property
    def address(self) -> tuple[str, int]:
        parts = urlsplit(self.url)
        return parts.hostname or "", parts.port or 443

    def proxy(self) -> str | None:
        """Returns the URL of the proxy for the entrance, or None for a direct connection.

        Raises:
            TunnelError: If the proxy settings are invalid.
        """
        return proxy_for(*self.address)


def proxy_for(host: str, port: int, environment: Mapping[str, str] | None = None) -> str | None:
    """Returns the URL of the proxy for a host, or None for a direct connection. Raises TunnelError."""
    try:
        url = proxies.proxy_for(host, port, environment)
    except proxies.ProxyError as error:
        raise TunnelError(PROXY, str(error)) from None
    parts = urlsplit(url or "")
    user, password = (unquote(part or "", errors="ignore") for part in (parts.username, parts.password))
    if ":" in user or any(ord(character) > 255 for character in user + password):  # aiohttp cannot send these
        words = f"the account in {proxies.variable()} has a colon in its name, or a character outside Latin-1"
        raise TunnelError(PROXY, f"{words}; use another name or password")
    return url


@dataclass(frozen=True, slots=True)
class Tunnel:
    """An open tunnel.

    Attributes:
        hub_time: The time on the hub's clock when the tunnel was opened.
    """

    socket: aiohttp.ClientWebSocketResponse
    hub_time: float


@contextlib.asynccontextmanager
async def dial(entrance: Entrance, target: str) -> AsyncIterator[Tunnel]:
    """Opens a tunnel to ``target`` through the entrance, and closes it when the context exits.

    Raises:
        TunnelError: If the tunnel cannot be opened.
    """

    async def aborted_in_the_end(
        request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType
    ) -> aiohttp.ClientResponse:
        """aiohttp would leave the connection open until the other end has ended its TLS, which a proxy may never do."""
        response = await handler(request)
        if response.connection is not None:
            transport = response.connection.transport
            if transport is not None:
                stack.callback(transport.abort)
        return response

    within = aiohttp.ClientTimeout(total=OPEN_SECONDS)
    async with contextlib.AsyncExitStack() as stack:
        session = aiohttp.ClientSession(timeout=within, middlewares=(_not_redirected, aborted_in_the_end))
        socket = await _connect(await stack.enter_async_context(session), entrance)
        stack.push_async_callback(carry.close, socket)
        yield Tunnel(socket, await _request(socket, entrance, target))


async def _not_redirected(request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """A silo connects to one address. aiohttp's WebSockets follow redirects, and have no option against that."""
    response = await handler(request)
    if not 300 <= response.status < 400:
        return response
    response.close()
    host = re.match(r"https?://([\w.:-]{1,260})(?:[/?#]|$)", response.headers.get("Location", ""), re.ASCII)
    raise TunnelError(
        WEBSOCKET,
        f"the request is redirected to {host[1] if host else 'another page'} (status {response.status}), which Umbel "
        f"does not follow; configure the hub's ingress and the proxy to forward {protocol.PATH} without a login or a "
        "redirect",
    )


async def _connect(session: aiohttp.ClientSession, entrance: Entrance) -> aiohttp.ClientWebSocketResponse:
    proxy = entrance.proxy()
    file = os.environ.get(CA_VARIABLE, "")
    context = _context(entrance.authorities, file, stamp(Path(file)) if file else None)
    try:
        async with password_guard.attempt(proxy):
            return await _open_websocket(session, entrance, proxy, context)
    except password_guard.PasswordRefused as refused:
        raise password_error(proxy or "", refused) from None


def password_error(proxy: str, refused: password_guard.PasswordRefused) -> TunnelError:
    """Returns the error for a rejected proxy password, with the time of the next attempt."""
    return TunnelError(
        PROXY,
        f"{proxies.shown(proxy)} rejected the user name or password in {proxies.variable()}; "
        f"{refused_passwords.pause(refused.at)}; corrected credentials are tried immediately",
    )


async def _open_websocket(
    session: aiohttp.ClientSession, entrance: Entrance, proxy: str | None, context: ssl.SSLContext
) -> aiohttp.ClientWebSocketResponse:
    """Opens the WebSocket to the entrance.

    Raises:
        PasswordRefused: If the proxy refuses the password.
        TunnelError: If the connection fails for another reason.
    """
    try:
        return await session.ws_connect(
            entrance.url + protocol.PATH,
            protocols=(protocol.SUBPROTOCOL,),
            proxy=proxy,
            ssl=context,
            max_msg_size=carry.MESSAGE_BYTES,
        )
    except (aiohttp.ClientError, OSError) as error:
        fault = _explained(error, entrance, proxy)
    raise fault  # here, so that it does not have aiohttp's error as its context, which holds the proxy's password


async def _request(socket: aiohttp.ClientWebSocketResponse, entrance: Entrance, target: str) -> float:
    """Asks for the target, and returns the hub's time."""
    try:
        async with asyncio.timeout(OPEN_SECONDS):
            challenge = protocol.read(protocol.Challenge, (await socket.receive()).data)
            request = protocol.TunnelRequest(target=target)
            if entrance.key is not None:
                request = protocol.signed(challenge, target, entrance.silo, entrance.key)
            await socket.send_str(request.model_dump_json())
            verdict = protocol.read(protocol.TunnelVerdict, (await socket.receive()).data)
    except ValueError, OSError, aiohttp.ClientError:
        remedy = "configure the hub's ingress and the proxy to forward its messages"
        raise TunnelError(WEBSOCKET, f"the WebSocket was opened, but the entrance did not respond; {remedy}") from None
    if verdict.refused:
        hop = REFUSED_AT.get(verdict.refused, WEBSOCKET)
        raise TunnelError(hop, "".join(c if c.isprintable() else " " for c in verdict.message[:300]))
    return challenge.time


@functools.lru_cache(maxsize=4)
def _context(authorities: str, file: str, _stamp: object) -> ssl.SSLContext:
    """Returns the TLS context for the connection to the entrance.

    The outer TLS is only transport, so its certificate may be public, the hub's own, or a proxy's.

    Args:
        _stamp: The stamp of ``file``. It is part of the cache key, so that a replaced file is read again.
    """
    context = tls_context(file)
    context.load_verify_locations(cadata=authorities)
    return context


def tls_context(file: str) -> ssl.SSLContext:
    """Returns a new context that trusts the machine's CAs, and those in ``file`` if given. Raises TunnelError."""
    context = ssl.create_default_context()
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the default refuses many private CAs
    try:
        if file:  # OpenSSL reads it too, but says nothing if it cannot
            context.load_verify_locations(file)
    except FileNotFoundError:
        raise TunnelError(TLS, f"{CA_VARIABLE}: {file} does not exist; specify a PEM file") from None
    except OSError:
        raise TunnelError(TLS, f"{CA_VARIABLE}: {file} has no certificates; specify a PEM file") from None
    return context


def _explained(error: Exception, entrance: Entrance, proxy: str | None) -> Exception:
    host, port = entrance.address
    where = join_address(host, port)
    via = proxies.shown(proxy or "")
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        return TunnelError(TLS, _certificate_fault(error.certificate_error, host))
    if isinstance(error, aiohttp.ClientSSLError):
        or_proxy = f", and ask whether the proxy {via} blocks it" if proxy else ""
        return TunnelError(TLS, f"{where} does not answer with TLS; check the port in the URL{or_proxy}")
    if isinstance(error, aiohttp.ClientResponseError):
        if proxy and (error.request_info.method == "CONNECT" or error.status == 407):
            return proxy_fault(error, proxy, where, server=INGRESS)
        return TunnelError(WEBSOCKET, _handshake_fault(error.status, where, via))
    return connection_fault(error, host, port, proxy, server=INGRESS)


def connection_fault(error: Exception, host: str, port: int, proxy: str | None, *, server: str) -> TunnelError:
    """Explains why no connection was made. ``server`` describes the other end in the remedy."""
    where = join_address(host, port)
    via = proxies.shown(proxy or "")
    number = (error.errno or 0) if isinstance(error, OSError) else 0
    cause = os.strerror(number) if number > 0 else "no answer"
    if isinstance(error, aiohttp.ClientConnectorDNSError):
        if not proxy:
            return TunnelError(NAME, f"{host} was not found in DNS; check the URL, or set HTTPS_PROXY")
        cause = "its name was not found in DNS"
    if not proxy:
        remedy = f"allow it in the firewall, set HTTPS_PROXY, or ask whether {server} is up"
        return TunnelError(CONNECTION, f"{where} is unreachable ({cause}); {remedy}")
    remedy = f"check {proxies.variable()}"
    if not isinstance(error, aiohttp.ClientProxyConnectionError | aiohttp.ClientConnectorDNSError):
        remedy += f", and ask whether the proxy or a firewall blocks it, and whether {server} is up"
    return TunnelError(PROXY, f"{where} is unreachable through {via} ({cause}); {remedy}")


def proxy_fault(error: aiohttp.ClientResponseError, proxy: str, where: str, *, server: str) -> Exception:
    """Returns a TunnelError or PasswordRefused for a proxy's refusal to connect to the address ``where``."""
    via = proxies.shown(proxy)
    if error.status not in refused_passwords.STATUSES:
        remedy = "configure the proxy to allow the connection"
        if error.status >= 500:
            remedy += f", check the URL, or ask whether {server} is up"
        return TunnelError(PROXY, f"{via} did not connect to {where} (status {error.status}); {remedy}")
    offers = ",".join(error.headers.getall("Proxy-Authenticate", ())) if error.headers else ""
    schemes = re.findall(r"(?:^|,) *(Basic|Bearer|Digest|Kerberos|Negotiate|NTLM)\b", offers, re.IGNORECASE)
    if schemes and "basic" not in map(str.lower, schemes):
        remedy = "enable Basic authentication on the proxy, or exempt this machine from authentication"
        return TunnelError(PROXY, f"{via} offers only {' and '.join(schemes)}, which Umbel does not support; {remedy}")
    if refused_passwords.has_password(proxy):
        return password_guard.PasswordRefused(time.time())
    return TunnelError(PROXY, f"{via} requires a password; set {proxies.variable()}=http://user:password@host:port")


def _certificate_fault(error: Exception, host: str) -> str:
    code = getattr(error, "verify_code", None)
    if code in (NOT_YET_VALID, EXPIRED):
        return (
            f"the certificate of {host} is not valid at this time; set this machine's clock, or have it "
            "renewed, at the hub or at a proxy that inspects TLS"
        )
    if code in OTHER_NAME:
        return (
            f"the certificate is not for {host}; the hub's ingress needs one for that name, or a proxy "
            "has answered in its place"
        )
    if code not in UNKNOWN_CA:
        cause = getattr(error, "verify_message", error)
        return (
            f"the certificate of {host} is invalid ({cause}); the hub needs a new certificate (its chart's "
            "entrance.tlsSecret), or the proxy does if it inspects TLS"
        )
    return (
        f"an unknown CA has signed the certificate of {host}; if a proxy inspects TLS or the hub uses a private CA, "
        f"specify that CA in {CA_VARIABLE} (the chart's outlet.authorities); otherwise the hub's ingress serves a "
        "different certificate, so check the URL, and ask the hub's administrator to check entrance.tlsSecret"
    )


def _handshake_fault(status: int, where: str, via: str) -> str:
    """Explains a failed WebSocket handshake.

    Args:
        via: The proxy, or "". A proxy that inspects TLS can answer the handshake itself, without contacting the hub.
    """
    if status in (101, 426):
        return (
            "the request to open a WebSocket was dropped; configure the hub's ingress and the proxy to forward "
            "WebSockets (Squid needs http_upgrade_request_protocols)"
        )
    if status == 429:
        return "a proxy or the hub's ingress is rate-limiting requests (status 429); try again later"
    if status >= 500:
        inspector = f"the proxy {via}" if via else "a firewall"
        return (
            f"the entrance at {where} is unreachable (status {status}). If {inspector} inspects TLS, it may distrust "
            "the hub's certificate or not reach the hub: see its log. Otherwise ask the hub's administrator to check "
            "the ingress and the entrance's pods"
        )
    if status in (401, 403):
        return (
            f"a proxy or the hub's ingress forbids it (status {status}); configure them to allow WebSockets to {where}"
        )
    return (
        f"{where} returned status {status} and is not an Umbel entrance; check the URL, and ask whether the hub's "
        "ingress or a proxy answers in its place"
    )


async def with_hop(request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """A middleware for calls through the agent's own proxy, which tells in a header why it has no tunnel."""
    try:
        return await handler(request)
    except aiohttp.ClientHttpProxyError as error:
        fault = None if error.headers is None else error.headers.get(FAULT_HEADER)
        if not fault:
            raise
    raise aiohttp.ClientConnectionError(fault)
