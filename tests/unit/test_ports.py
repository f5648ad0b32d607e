"""The ports that tests choose for their servers are not chosen twice."""

import socket

import pytest
from umbel_cluster.ports import free_port


def test_a_port_stays_reserved_while_its_server_is_away() -> None:
    port = free_port()
    socket.create_server(("127.0.0.1", port)).close()
    with pytest.raises(OSError, match="are taken"):
        free_port(range(port, port + 1))


def test_the_port_of_another_program_is_not_chosen() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        with pytest.raises(OSError, match="are taken"):
            free_port(range(port, port + 1))
