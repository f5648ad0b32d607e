"""Sends requests to one API server, with the proxy, CAs and names that `kubeconfig` has read.

The `kubernetes` package makes the TLS context, the connections and the requests. Its clients keep the credentials that
they were made with, so `ApiConnection` replaces a client whose credentials have changed.
"""

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

import aiohttp

from umbel.common.imports import without_collection
from umbel.wire.http.proxy_errors import without_password
from umbel_operator.kube.kubeconfig import Access
from umbel_operator.tunnel.dial import with_hop

if TYPE_CHECKING:  # its import takes half a second, so it waits for the first request
    from kubernetes.aio.stream import WsApiClient

JSON = "application/json"
PING_SECONDS = 5.0  # as kubectl does, because proxies close idle connections


class HttpClient:
    """An HTTP client for one set of credentials. Once retired, it closes when its last call has ended.

    Attributes:
        api: The underlying client, for both plain requests and commands in pods.
    """

    def __init__(self, reach: Access) -> None:
        self.api = _client(reach)
        self._calls = 0
        self._retired = False

    @contextlib.asynccontextmanager
    async def calling(self) -> AsyncIterator[None]:
        self._calls += 1
        try:
            yield
        finally:
            self._calls -= 1
            await self._close_if_done()

    async def retire(self) -> None:
        self._retired = True
        await self._close_if_done()

    async def _close_if_done(self) -> None:
        if self._retired and not self._calls:
            await self.api.close()


class ApiConnection:
    """A connection to an API server that reloads its credentials when they change.

    Args:
        read: Returns the server's address and credentials.
        changed: Returns a version stamp. Whenever the stamp changes, ``read`` is called again.
    """

    def __init__(self, read: Callable[[], Access], changed: Callable[[], object]) -> None:
        self._read = read
        self._changed = changed
        self._access: Access | None = None
        self._stamp: object = None
        self._client: HttpClient | None = None
        self._made_for: Access | None = None
        self._reading = asyncio.Lock()

    @property
    def access(self) -> Access:
        """The server's address and credentials, reloaded if they have changed.

        Raises:
            AccessError: The credentials can no longer be read.
        """
        if self._access is None or self._changed() != self._stamp:
            self._stamp = self._changed()
            self._access = self._read()
        return self._access

    def forget(self) -> None:
        """Marks the credentials to be read again, because the server did not accept them."""
        self._access = None

    async def close(self) -> None:
        if self._client is not None:
            await self._client.api.close()

    @contextlib.asynccontextmanager
    async def call(
        self,
        method: str,
        path: str,
        params: Mapping[str, str] | None = None,
        *,
        within: aiohttp.ClientTimeout,
        body: Any = None,
        content_type: str = JSON,
        accept: str = JSON,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Sends an authenticated request, and yields the open response. Errors from aiohttp propagate.

        Raises:
            AccessError: The credentials cannot be used.
        """
        client, reach = await self._ready()
        headers = {"Accept": accept, "User-Agent": "umbel", "Content-Type": content_type, **authorization(reach)}
        url = reach.server + path + (f"?{urlencode(params)}" if params else "")
        async with client.calling():
            answer = await client.api.rest_client.request(
                method, url, headers=headers, body=body, _request_timeout=within
            )
            async with answer.response as response:
                yield response

    @contextlib.asynccontextmanager
    async def command(
        self, path: str, params: Sequence[tuple[str, str]]
    ) -> AsyncIterator[aiohttp.ClientWebSocketResponse]:
        """Yields the websocket of a command in a pod. Raises AccessError, and the errors of aiohttp."""
        client, reach = await self._ready()
        url = f"{reach.server}{path}?{urlencode(params)}"
        async with client.calling():
            opening = await client.api.request("GET", url, headers=authorization(reach), _preload_content=False)
            async with opening as socket:
                pinging = asyncio.create_task(_send_pings(socket))
                try:
                    yield socket
                finally:
                    pinging.cancel()

    async def _ready(self) -> tuple[HttpClient, Access]:
        """Reads the credentials in a thread, because a credential plugin may take a minute."""
        async with self._reading:
            if self._access is None or self._changed() != self._stamp:
                await asyncio.to_thread(lambda: self.access)
            reach = self.access
            if self._client is None or self._made_for != reach.without_token:
                older = self._client
                self._client = HttpClient(reach)
                self._made_for = reach.without_token
                if older is not None:
                    await older.retire()
            return self._client, reach


async def _send_pings(socket: aiohttp.ClientWebSocketResponse) -> None:
    """Expects no answers. aiohttp's own heartbeat would close the socket while a slow reader leaves a pong unread."""
    with contextlib.suppress(aiohttp.ClientError, OSError):  # the reader sees that the connection has closed
        while True:
            await asyncio.sleep(PING_SECONDS)
            await socket.ping()


def _client(reach: Access) -> WsApiClient:
    with without_collection():
        from kubernetes.aio.client import Configuration
        from kubernetes.aio.stream import WsApiClient

    config = Configuration(
        ca_cert_data=reach.authorities,
        verify_ssl=not reach.insecure,
        connection_pool_maxsize=0,
        client_session_kwargs=_session_options(reach),
    )
    # By default, Python refuses CAs without key identifiers, such as those of EKS clusters made before 1.17.
    config.disable_strict_ssl_verification = True
    if not (reach.certificate and reach.key):
        return WsApiClient(config)
    with tempfile.NamedTemporaryFile("w", suffix=".pem") as file:  # OpenSSL reads them only from a file
        file.write(f"{reach.certificate}\n{reach.key}")
        file.flush()
        config.cert_file = file.name
        return WsApiClient(config)


def _session_options(reach: Access) -> dict[str, Any]:
    """Returns the options for aiohttp sessions.

    The kubernetes package has its own settings for the proxy and the TLS server name, but they do not apply to commands
    in pods. ``trust_env`` is False because ``access`` has already chosen the proxy.
    """

    async def named(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
        request.server_hostname = reach.server_name
        return await send(request)

    async def impersonating(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
        request.headers.extend(reach.impersonation)  # the package's dict of headers could hold only one group
        return await send(request)

    middlewares = (
        without_password,
        *([impersonating] if reach.impersonation else []),
        with_hop,
        *([named] if reach.server_name else []),
    )
    return {"trust_env": False, "proxy": reach.proxy, "middlewares": middlewares}


def authorization(reach: Access) -> dict[str, str]:
    return {"Authorization": f"Bearer {reach.token}"} if reach.token else {}


def session(reach: Access) -> aiohttp.ClientSession:
    """Returns a session for a library that makes its own requests."""
    connector = aiohttp.TCPConnector(limit=0, ssl=_client(reach).rest_client.ssl_context)
    return aiohttp.ClientSession(connector=connector, headers=authorization(reach), **_session_options(reach))
