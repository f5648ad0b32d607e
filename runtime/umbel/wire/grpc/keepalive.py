"""The times after which a silent peer is given up: it gets a PING after 20 s of silence and has 10 s to answer.

On a client's channel for transfers it has two minutes, because there the PING waits behind the data being sent, which
may be megabytes on a slow link. A lost server is noticed earlier on the session's channel.
"""

ASK_MS = 20_000
ANSWER_MS = 10_000
OPTIONS: list[tuple[str, int]] = [
    ("grpc.keepalive_time_ms", ASK_MS),
    ("grpc.keepalive_timeout_ms", ANSWER_MS),  # waits for the peer's kernel; detects a lost machine
    ("grpc.http2.ping_timeout_ms", ANSWER_MS),  # waits for the process; detects a frozen one. Default: 60 s
]
TRANSFER_ANSWER_MS = 120_000
TRANSFER_OPTIONS: list[tuple[str, int]] = [
    ("grpc.keepalive_time_ms", ASK_MS),
    ("grpc.keepalive_timeout_ms", TRANSFER_ANSWER_MS),
    ("grpc.http2.ping_timeout_ms", TRANSFER_ANSWER_MS),
]
