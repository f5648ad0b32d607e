"""Stands in for a job's load balancer: a relay on loopback, at which the link of one silo can be cut."""

import contextlib
import select
import socket
import threading
from collections.abc import Callable, Iterator

import psutil


class Balancer:
    """Relays from ``address`` to ``server``. ``silo_pids`` returns the processes of the silo whose link can be cut."""

    def __init__(self, address: tuple[str, int], server: tuple[str, int], silo_pids: Callable[[], list[int]]) -> None:
        self._listening = socket.create_server(address)
        self._server = server
        self._silo_pids = silo_pids
        self._is_cut = False
        self._is_closed = False
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    @contextlib.contextmanager
    def link_cut(self) -> Iterator[None]:
        """Ends the silo's connections, and each new one."""
        self._is_cut = True
        yield
        self._is_cut = False

    def close(self) -> None:
        self._is_closed = True
        for thread in self._threads:
            thread.join()
        self._listening.close()

    def _accept(self) -> None:
        while not self._is_closed:
            if select.select([self._listening], [], [], 0.1)[0]:
                thread = threading.Thread(target=self._relay, args=self._listening.accept())
                self._threads.append(thread)
                thread.start()

    def _relay(self, client: socket.socket, source: tuple[str, int]) -> None:
        with client, contextlib.suppress(OSError, psutil.Error):
            connections = (each for pid in self._silo_pids() for each in psutil.Process(pid).net_connections())
            is_of_silo = any(connection.laddr.port == source[1] for connection in connections)
            with socket.create_connection(self._server) as server:
                other_end = {client: server, server: client}
                while not self._is_closed and not (is_of_silo and self._is_cut):
                    for readable in select.select(list(other_end), [], [], 0.1)[0]:
                        data = readable.recv(65536)
                        if not data:
                            return
                        other_end[readable].sendall(data)
