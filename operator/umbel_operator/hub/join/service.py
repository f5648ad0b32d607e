"""The join service's HTTP server. It speaks TLS and accepts expired certificates of silos, because a silo that was
unreachable for long has no other."""

import asyncio
import json
import socket
import ssl
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from aiohttp import web
from aiohttp.typedefs import Handler
from prometheus_client import CollectorRegistry, Counter

from umbel.common.files import write_private
from umbel.wire import pki
from umbel.wire.listening import stop_accepting
from umbel_operator.api import joining
from umbel_operator.hub.ca.hub_ca import HubCA
from umbel_operator.hub.join import decisions
from umbel_operator.hub.join.api import JoinApi
from umbel_operator.hub.join.decisions import JoinGranted, JoinRefused
from umbel_operator.hub.join.rate_limits import RateLimits
from umbel_operator.hub.settings import HubSettings
from umbel_operator.kube import ApiError
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs

BODY_BYTES = 16 << 10
BODY_SECONDS = 10.0
POLL_SECONDS = 30.0
JOINED = "Joined"
RENEWED = "Renewed"
OUTCOMES = (
    *(JOINED, RENEWED, joining.TOKEN_NOT_VALID, joining.TOKEN_USED, joining.INVITATION_EXPIRED),
    *(joining.REQUEST_NOT_VALID, joining.REMOVED, joining.THROTTLED, joining.UNAVAILABLE),
)
THROUGH_ENTRANCE = web.AppKey("through_entrance", bool)
FIELDS = {"silo": joining.MAX_NAME, "token": 128, "request": 8192}


class JoinService:
    """The HTTPS service that answers agents' requests to join and to renew their tokens."""

    def __init__(self, grants: JoinApi, ca: HubCA, settings: HubSettings, registry: CollectorRegistry) -> None:
        self._grants = grants
        self._ca = ca
        self._settings = settings
        self._limits = RateLimits(now=time.monotonic())
        self._request_counter = Counter(
            "fl_join_requests", "Requests to join or renew.", ["outcome"], registry=registry
        )
        for outcome in OUTCOMES:
            self._request_counter.labels(outcome)

    async def run(self, listening: socket.socket, *, for_entrance: bool = False) -> None:
        """Serves requests until cancelled.

        The server's certificate is renewed before it expires and when the CA changes, while the socket keeps listening.

        Args:
            for_entrance: Whether only the entrance connects to this socket.
        """
        app = web.Application(client_max_size=BODY_BYTES, middlewares=[_one_request] if for_entrance else [])
        app[THROUGH_ENTRANCE] = for_entrance
        app.add_routes([web.post(joining.JOIN_PATH, self._join), web.post(joining.RENEW_PATH, self._renew)])
        runner = web.AppRunner(app, access_log=None, handle_signals=False, keepalive_timeout=5.0)
        await runner.setup()
        older: tuple[web.SockSite, socket.socket] | None = None
        try:
            while True:
                version = self._ca.version
                context, until = server_context(self._ca, self._settings.certificate_hours)
                accepting = listening.dup()
                fresh = web.SockSite(runner, accepting, ssl_context=context)
                await fresh.start()
                if older is not None:
                    await stop_accepting(older[1])
                    await older[0].stop()
                older = fresh, accepting
                while time.time() < until and self._ca.version == version:
                    await self._ca.changed(version, min(POLL_SECONDS, max(0.0, until - time.time())))
        finally:
            await runner.cleanup()
            listening.close()

    # ---- requests

    async def _join(self, http: web.Request) -> web.Response:
        async def answer() -> web.Response | JoinRefused:
            given = decisions.fields(await _read_json_body(http), FIELDS)
            if isinstance(given, JoinRefused):
                return given
            silo = given["silo"]
            domain = self._settings.trust_domain
            fault = joining.silo_fault(silo)
            if fault is not None:
                return JoinRefused(400, joining.REQUEST_NOT_VALID, f"silo: {fault}")
            key = decisions.requested_key(given["request"], domain, silo)
            if isinstance(key, JoinRefused):
                return key
            granted = await self._grants.join(silo, given["token"], key)
            return granted if isinstance(granted, JoinRefused) else await self._access_response(http, silo, granted)

        return await self._respond(_caller_address(http), JOINED, answer)

    async def _renew(self, http: web.Request) -> web.Response:
        tls = http.transport.get_extra_info("ssl_object") if http.transport else None
        certificate = tls.getpeercert(binary_form=True) if tls else None
        caller = decisions.caller(certificate, self._settings.trust_domain)

        async def answer() -> web.Response | JoinRefused:
            if isinstance(caller, JoinRefused):
                return caller
            silo, key = caller
            granted = await self._grants.renew(silo, key, certificate or b"", self._settings.namespace)
            return granted if isinstance(granted, JoinRefused) else await self._access_response(http, silo, granted)

        # Behind a balancer, all silos may seem to have one address.
        who = _caller_address(http) if isinstance(caller, JoinRefused) else f"silo {caller[0]}"
        return await self._respond(who, RENEWED, answer)

    async def _access_response(self, http: web.Request, silo: str, granted: JoinGranted) -> web.Response:
        uri = joining.agent_id(self._settings.trust_domain, silo)
        return web.json_response(
            {
                "certificate": self._ca.certify(granted.key, uri),
                "authorities": self._ca.bundle,
                "kubeconfig": await self._grants.kubeconfig(silo, through_entrance=http.app[THROUGH_ENTRANCE]),
            }
        )

    async def _respond(
        self, who: str | None, outcome: str, answer: Callable[[], Awaitable[web.Response | JoinRefused]]
    ) -> web.Response:
        """Applies the rate limit, calls the handler, and turns a refusal into an HTTP response.

        Args:
            who: The caller to rate-limit, or None if the entrance has already done so.
            outcome: The metric label for a successful request.
        """
        if who is not None and not self._limits.admit(who, time.monotonic()):
            response: web.Response | JoinRefused = JoinRefused(
                429, joining.THROTTLED, "too many requests; wait a minute"
            )
        else:
            try:
                response = await answer()
            except (ApiError, AccessError) as error:
                logs.warning("a silo's request could not be answered", error=str(error))
                response = JoinRefused(
                    503, joining.UNAVAILABLE, "the hub cannot reach its own API now; try again later"
                )
        self._request_counter.labels(response.reason if isinstance(response, JoinRefused) else outcome).inc()
        if isinstance(response, web.Response):
            return response
        logs.info("a silo's request was refused", reason=response.reason)
        return web.json_response({"reason": response.reason, "message": response.message}, status=response.status)


def _caller_address(http: web.Request) -> str | None:
    return None if http.app[THROUGH_ENTRANCE] else http.remote or ""


@web.middleware
async def _one_request(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Closes the connection after one request.

    Only the entrance can tell its callers apart. It limits their connections, so each may carry one request.
    """
    try:
        response = await handler(request)
    except web.HTTPException as error:
        error.force_close()
        raise
    response.force_close()
    return response


async def _read_json_body(http: web.Request) -> object:
    """Returns None for a body that is too long, arrives too slowly or is not JSON."""
    try:
        async with asyncio.timeout(BODY_SECONDS):
            return json.loads(await http.read())
    except ValueError, RecursionError, TimeoutError, web.HTTPRequestEntityTooLarge:
        return None


def server_context(ca: HubCA, hours: float) -> tuple[ssl.SSLContext, float]:
    """Returns the TLS context, and when to replace it. Callers without a certificate are accepted, because they want to
    join; so are callers whose certificate has expired."""
    certificate, key = ca.served(joining.SERVER_NAME, hours)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(cadata=ca.bundle)
    context.verify_mode = ssl.CERT_OPTIONAL
    context.verify_flags = ssl.VerifyFlags(int(context.verify_flags) | joining.ACCEPT_EXPIRED)
    with tempfile.TemporaryDirectory() as folder:
        write_private(Path(folder) / "pair.pem", certificate + key)  # OpenSSL reads a key only from a file
        context.load_cert_chain(Path(folder) / "pair.pem")
    return context, pki.renewal(certificate)
