"""The first message of a real TLS client."""

import contextlib
import ssl

NAME = "digits.default.umbel.internal"


def client_hello(name: str | None = NAME) -> bytes:
    context = ssl.create_default_context()
    context.check_hostname = False
    sent = ssl.MemoryBIO()
    client = context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname=name)
    with contextlib.suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return sent.read()


HELLO = client_hello()
