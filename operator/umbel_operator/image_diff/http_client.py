"""A blocking HTTP client that shares its proxy handling with the agent's other connections."""

import asyncio
import contextlib
import os
import ssl
from collections.abc import Iterator, Mapping

import aiohttp
from yarl import URL

from umbel.errors import CliError
from umbel.wire import refused_passwords
from umbel_operator.tunnel import dial
from umbel_operator.tunnel.password_guard import PasswordGuard, PasswordRefused, SharedNotes

CHUNK_BYTES = 256 * 1024
TIMEOUT_SECONDS = 60  # without any progress
MAX_REDIRECTS = 10
REDIRECT_STATUSES = (301, 302, 303, 307, 308)


class RegistryHttpClient:
    """Sends the requests for one registry. Its methods raise CliError, which names the host that has failed."""

    def __init__(self, registry: str, registry_url: URL, tls: ssl.SSLContext, proxy_notes: SharedNotes) -> None:
        self._registry = registry
        self._registry_url = registry_url
        self._tls = tls
        self._guard = PasswordGuard(proxy_notes, of_agent=False)
        self._loop = asyncio.new_event_loop()
        self._session = self._loop.run_until_complete(_open_session())

    def close(self) -> None:
        self._loop.run_until_complete(self._session.close())
        self._loop.close()

    def request(
        self, url: URL, headers: Mapping[str, str], form: Mapping[str, str] | None = None
    ) -> aiohttp.ClientResponse:
        """Sends a GET request and follows its redirects, or posts ``form``. The caller closes the response."""
        for _ in range(MAX_REDIRECTS + 1):
            try:
                response = self._loop.run_until_complete(self._send(url, headers, form))
            except dial.TunnelError as error:
                raise CliError(f"{self.name_host(url)}: {error.fault}") from None
            if form or response.status not in REDIRECT_STATUSES:
                return response
            response.close()
            target = self.resolve(url, response.headers.get("Location", ""))
            if not is_same_origin(url, target):
                headers = {name: value for name, value in headers.items() if name != "Authorization"}
            url = target
        raise CliError(f"{self.name_host(url)}: redirects more than {MAX_REDIRECTS} times; tell its administrator")

    def resolve(self, source: URL, location: str) -> URL:
        """Returns the URL that a response refers to. Its encoding is kept, because a signature may cover it."""
        with contextlib.suppress(ValueError):
            target = source.join(URL(location, encoded=True))
            if location and target.scheme in ("http", "https") and target.host and target.port:
                return target.with_user(None)
        raise CliError(f"{self.name_host(source)}: refers to an invalid URL; tell its administrator")

    def read(self, response: aiohttp.ClientResponse, max_bytes: int) -> Iterator[bytes]:
        """Yields the chunks of a response's body, and closes the response."""
        host = self.name_host(response.url)
        received = 0
        try:
            while chunk := self._loop.run_until_complete(response.content.read(CHUNK_BYTES)):
                received += len(chunk)
                if received > max_bytes:
                    raise CliError(f"{host}: has sent more than the expected {max_bytes:,} bytes")
                yield chunk
        except aiohttp.ClientError, OSError:
            raise CliError(f"{host}: the download was interrupted after {received:,} bytes; try again") from None
        finally:
            response.close()

    def name_host(self, url: URL) -> str:
        """Names a host for a message. The rest of its URL can contain a secret."""
        if is_same_origin(url, self._registry_url):
            return self._registry
        return f"{url.host_port_subcomponent} (to which {self._registry} refers)"

    async def _send(
        self, url: URL, headers: Mapping[str, str], form: Mapping[str, str] | None
    ) -> aiohttp.ClientResponse:
        proxy = dial.proxy_for(url.host or "", url.port or 0, _proxy_variables(url))
        is_guarded = proxy is not None and refused_passwords.has_password(proxy)
        try:
            async with self._guard.attempt(proxy or "") if is_guarded else contextlib.nullcontext():
                try:
                    response = await self._session.request(
                        "POST" if form else "GET",
                        url,
                        headers=headers,
                        data=form,
                        proxy=proxy,
                        ssl=self._tls,
                        allow_redirects=False,
                    )
                    if proxy and response.status == 407:  # without TLS, the proxy answers the request itself
                        response.raise_for_status()
                except (aiohttp.ClientError, OSError) as error:
                    raise self._explain(error, url, proxy) from None
        except PasswordRefused as refused:
            raise dial.password_error(proxy or "", refused) from None
        return response

    def _explain(self, error: Exception, url: URL, proxy: str | None) -> Exception:
        host = self.name_host(url)
        if isinstance(error, aiohttp.ClientConnectorCertificateError):
            if getattr(error.certificate_error, "verify_code", None) in dial.UNKNOWN_CA:
                place = f"~/.config/containers/certs.d/{self._registry}/ca.crt"
                return CliError(f"{host}: its certificate is not trusted; put its CA into {place}")
            cause = getattr(error.certificate_error, "verify_message", "no reason is known")
            return CliError(f"{host}: its certificate is invalid ({cause}); tell its administrator")
        if isinstance(tls_error := error.__cause__, ssl.SSLError):
            remedy = "if the registry has no TLS, use --plain-http; if it needs a client certificate, see certs.d"
            return CliError(f"{host}: TLS fails ({tls_error.reason}); {remedy}")
        if proxy and isinstance(error, aiohttp.ClientResponseError):
            return dial.proxy_fault(error, proxy, f"{url.host}:{url.port}", server="that host")
        return dial.connection_fault(error, url.host or "", url.port or 0, proxy, server="that host")


def is_same_origin(one: URL, other: URL) -> bool:
    return (one.scheme, one.host, one.port) == (other.scheme, other.host, other.port)


def _proxy_variables(url: URL) -> Mapping[str, str]:
    """Returns the variables that choose the proxy. As in container engines, HTTPS_PROXY is only for HTTPS."""
    if url.scheme == "https":
        return os.environ
    return {name: os.environ.get(name) or os.environ.get(name.upper(), "") for name in ("http_proxy", "no_proxy")}


async def _open_session() -> aiohttp.ClientSession:
    return aiohttp.ClientSession(
        timeout=aiohttp.ClientTimeout(connect=TIMEOUT_SECONDS, sock_read=TIMEOUT_SECONDS),
        headers={"Accept-Encoding": "identity"},
        auto_decompress=False,  # a digest covers the stored bytes
        cookie_jar=aiohttp.DummyCookieJar(),
    )
