"""The relay of a container, between sockets on loopback."""

import contextlib
import os
import socket
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from needs import linux_only

from umbel_operator.agent.backends.container.relay import Relay
from umbel_operator.agent.backends.container.spec import Route

pytestmark = linux_only

NAME = "digits.default.umbel.internal"


def hello_for(name: str) -> bytes:
    outgoing = ssl.MemoryBIO()
    connection = ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname=name)
    with contextlib.suppress(ssl.SSLWantReadError):
        connection.do_handshake()
    return outgoing.read()


@pytest.fixture
def far_end() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


@contextlib.contextmanager
def relay_to(route: Route) -> Iterator[tuple[str, int]]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        Relay(listener, route).start()
        yield listener.getsockname()
        listener.shutdown(socket.SHUT_RDWR)


def read_all(connection: socket.socket) -> bytes:
    with connection.makefile("rb") as stream:
        return stream.read()


def test_bytes_pass_unchanged_in_both_directions(far_end: socket.socket) -> None:
    upload, download = hello_for(NAME) + os.urandom(5 << 20), os.urandom(5 << 20)

    def exchange(connection: socket.socket) -> bytes:
        connection.sendall(upload)
        connection.shutdown(socket.SHUT_WR)
        return read_all(connection)

    with (
        relay_to(Route(*far_end.getsockname(), NAME)) as relay,
        socket.create_connection(relay) as client,
        ThreadPoolExecutor() as pool,
    ):
        received = pool.submit(exchange, client)
        with far_end.accept()[0] as server:
            assert read_all(server) == upload
            server.sendall(download)
        assert received.result() == download


@pytest.mark.parametrize("first", [hello_for("other.default.umbel.internal"), b"GET / HTTP/1.1\r\n\r\n"], ids=len)
def test_nothing_else_than_the_jobs_server_is_reached(far_end: socket.socket, first: bytes) -> None:
    with relay_to(Route(*far_end.getsockname(), NAME)) as relay, socket.create_connection(relay) as client:
        client.sendall(first)
        assert read_all(client) == b""
    far_end.setblocking(False)
    with pytest.raises(BlockingIOError):
        far_end.accept()


def through(proxy: socket.socket) -> Route:
    url = f"http://ward:p%2Fw@127.0.0.1:{proxy.getsockname()[1]}"
    return Route("hub.example.org", 8443, NAME, {"HTTPS_PROXY": url})


def test_a_proxy_is_asked_for_the_server(far_end: socket.socket) -> None:
    hello = hello_for(NAME)
    with relay_to(through(far_end)) as relay, socket.create_connection(relay) as client:
        client.sendall(hello)
        client.shutdown(socket.SHUT_WR)
        with far_end.accept()[0] as proxy:
            assert proxy.recv(4096).decode().splitlines() == [
                "CONNECT hub.example.org:8443 HTTP/1.1",
                "Host: hub.example.org:8443",
                "Proxy-Authorization: Basic d2FyZDpwL3c=",
                "",
            ]
            proxy.sendall(b"HTTP/1.1 200 Connection established\r\n\r\n")
            assert read_all(proxy) == hello


def test_a_refused_password_is_not_sent_again(far_end: socket.socket) -> None:
    with relay_to(through(far_end)) as relay:
        for attempt in range(2):
            with socket.create_connection(relay) as client:
                client.sendall(hello_for(NAME))
                if not attempt:
                    with far_end.accept()[0] as proxy:
                        proxy.recv(4096)
                        proxy.sendall(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
                assert read_all(client) == b""
    far_end.setblocking(False)
    with pytest.raises(BlockingIOError):
        far_end.accept()
