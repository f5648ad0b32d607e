"""Shortens the times after which the transports notice a lost peer. As a program, it is `umbel` with these times."""

import sys
from collections.abc import Callable

import aiohttp

from umbel.wire.grpc import connection as grpc_client
from umbel.wire.grpc import keepalive
from umbel.wire.http import connection, listener, sessions

PING_SECONDS = 1
IDLE_SECONDS = 2.0  # of a proxy: longer than gRPC is quiet, and shorter than a request for a message waits
WAIT_SECONDS = 3
ANSWER_SECONDS = 3


def shorten(assign: Callable[[object, str, object], None]) -> None:
    """The limits for a transfer that stalls stay as they are: the loss of the session has to end it."""
    ask = {"grpc.keepalive_time_ms": 1000 * PING_SECONDS}
    assign(keepalive, "ASK_MS", 1000 * PING_SECONDS)
    assign(keepalive, "OPTIONS", [(name, ask.get(name, 1000 * ANSWER_SECONDS)) for name, _ in keepalive.OPTIONS])
    assign(grpc_client, "TRANSFER_OPTIONS", list((dict(grpc_client.TRANSFER_OPTIONS) | ask).items()))
    assign(grpc_client, "CALL_SECONDS", PING_SECONDS / 2)
    for module in (connection, listener):
        assign(module, "WAIT_SECONDS", WAIT_SECONDS)
    assign(connection, "ANSWER_SECONDS", ANSWER_SECONDS)
    assign(connection, "SHORT", aiohttp.ClientTimeout(total=WAIT_SECONDS + ANSWER_SECONDS))
    assign(sessions, "GONE_SECONDS", WAIT_SECONDS)
    assign(sessions, "BROKEN_SECONDS", 1.0)


if __name__ == "__main__":
    from umbel.cli.main import run

    shorten(setattr)
    sys.exit(run(sys.argv[1:]))
