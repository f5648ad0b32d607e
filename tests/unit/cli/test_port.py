"""A port stays reserved for a server across its restarts."""

import socket

import pytest

from umbel.runner.supervisor import reserved_port


def listener(port: int) -> socket.socket:
    server = socket.socket()
    server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        server.bind(("127.0.0.1", port))
        server.listen()
    except OSError:
        server.close()
        raise
    return server


def test_successive_servers_can_listen_on_a_reserved_port() -> None:
    with reserved_port(0) as port:
        for _ in range(2):
            with listener(port) as server, socket.create_connection(server.getsockname()):
                pass


def test_a_reserved_port_stays_taken_while_no_server_listens() -> None:
    with reserved_port(0) as port, socket.socket() as stranger:
        with pytest.raises(OSError, match="in use"):
            stranger.bind(("127.0.0.1", port))
        with pytest.raises(ConnectionRefusedError):
            stranger.connect(("127.0.0.1", port))


def test_a_port_in_use_cannot_be_reserved() -> None:
    with listener(0) as server, pytest.raises(OSError, match="in use"), reserved_port(server.getsockname()[1]):
        pass
