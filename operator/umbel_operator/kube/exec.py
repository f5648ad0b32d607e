"""Runs a command in a container and yields its output as it comes.

The `kubernetes` package would keep all of the output in memory and decode it as text.
"""

import json
from collections.abc import AsyncIterator

import aiohttp

from umbel_operator.kube import ApiError, Kube

# The channels of a message's first byte.
STDOUT = 1
STDERR = 2
STATUS = 3


async def read(kube: Kube, namespace: str, pod: str, container: str, command: list[str]) -> AsyncIterator[bytes]:
    """Yields the blocks of the command's standard output. Raises ApiError, also if the command fails."""
    error_output = b""
    try:
        async with kube.command(pod, container, namespace, command) as socket:
            async for message in socket:
                if message.type != aiohttp.WSMsgType.BINARY or not message.data:
                    continue
                channel = message.data[0]
                block = message.data[1:]
                if channel == STDOUT and block:
                    yield block
                elif channel == STDERR:
                    error_output = (error_output + block)[:500]
                elif channel == STATUS:
                    status = json.loads(block)
                    if status.get("status") != "Success":
                        error_message = error_output.decode(errors="replace").strip() or status.get("message", "")
                        raise ApiError(status=500, reason="CommandFailed", message=error_message)
                    return
    except aiohttp.WSServerHandshakeError as error:
        raise ApiError(error.status, "Refused", f"exec into pod {pod}: {error.message}") from None
    except (aiohttp.ClientError, OSError) as error:
        raise ApiError(status=0, reason="Unreachable", message=str(error)) from None
    raise ApiError(status=0, reason="Unreachable", message="the connection closed before the command finished")
