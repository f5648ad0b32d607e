"""Keeps a proxy's password out of errors. Every aiohttp session that may use a proxy has this middleware."""

import aiohttp

from umbel.wire import refused_passwords


async def without_password(
    request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Replaces aiohttp's error for a tunnel that was not opened, which has the proxy's whole URL and its headers.
    Holds back a password that the proxy has refused."""
    url = str(request.proxy or "")
    waiting = refused_passwords.reason_to_wait(url)
    if waiting:
        raise aiohttp.ClientConnectionError(waiting)
    try:
        return await handler(request)
    except aiohttp.ClientResponseError as error:
        proxy = request.proxy
        if proxy is None or error.request_info.method != "CONNECT":
            raise
        if error.status in refused_passwords.STATUSES:
            refused_passwords.note(url)
        answer = f"status {error.status}" if isinstance(error, aiohttp.ClientHttpProxyError) else "invalid HTTP"
        remedy = "; check the user name and password in its URL" if error.status == 407 else ""
    # Raised here, so that the new error does not have the old one as its context.
    raise aiohttp.ClientConnectionError(
        refused_passwords.reason_to_wait(url) or f"the proxy {proxy.origin()} responded with {answer}{remedy}"
    )
