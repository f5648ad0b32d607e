"""Sends the model over HTTP. A client may ask for a range of it, and the entity tag is the model's digest."""

import asyncio

from aiohttp import web

from umbel.wire import frames
from umbel.wire.http.upload import PIECE_BYTES
from umbel.wire.transport import Broadcast, Refusal

STALL_SECONDS = 60.0  # the client has to read each piece within this time


def requested_range(request: web.BaseRequest, tag: str, length: int) -> tuple[int, int] | None:
    """Returns the requested range as (start, stop), or None for the whole model. Raises Refusal."""
    if "Range" not in request.headers or request.headers.get("If-Range", tag) != tag:
        return None
    try:
        start, stop, _ = request.http_range.indices(length)
    except ValueError:
        return None  # in another unit, or several ranges: HTTP allows a server to ignore it
    if start >= stop:
        raise Refusal("OUT_OF_RANGE", f"the model has {length} bytes")
    return start, stop


async def answer(request: web.BaseRequest, model: Broadcast) -> web.StreamResponse:
    """Sends the response to a request for a model. Raises Refusal."""
    tag = f'"{model.digest.hex()}"'
    # After the loss of a server, a version may be made again with other values, so a cache has to check the tag.
    headers = {"ETag": tag, "Cache-Control": "no-cache", "Accept-Ranges": "bytes"}
    if request.headers.get("If-None-Match") == tag:
        return web.Response(status=304, headers=headers)
    part = requested_range(request, tag, model.length)
    start, stop = part or (0, model.length)
    if part is not None:
        headers["Content-Range"] = f"bytes {start}-{stop - 1}/{model.length}"
    response = web.StreamResponse(status=200 if part is None else 206, headers=headers)
    response.content_type = "application/octet-stream"
    response.content_length = stop - start
    await response.prepare(request)
    try:
        for piece in frames.pieces(model, start, stop, PIECE_BYTES):
            async with asyncio.timeout(STALL_SECONDS):
                await response.write(piece)
    except TimeoutError:  # its head is sent, so no other answer may follow
        if request.transport is not None:
            request.transport.abort()
    return response
