"""Carries the connections of a container without a network to its job's server, and nowhere else.

The relay gets a socket that listens on the container's own loopback, and connects from the machine's network. TLS is
between the client and the server. The kernel moves the bytes from socket to socket, so this process never copies them.
"""

import base64
import contextlib
import errno
import fcntl
import os
import socket
import sys
import threading
import time
from urllib.parse import unquote_to_bytes, urlsplit

from umbel.wire import address, keepalive, proxies, refused_passwords
from umbel_operator.agent.backends.container.spec import Route
from umbel_operator.agent.outlet import client_hello

MAX_CONNECTIONS = 64
CONNECT_SECONDS = 20.0
LINGER_SECONDS = 10.0  # how long a connection stays open after the client has closed its side
QUIET_SECONDS = 60.0  # between two messages about the same fault
PIPE_BYTES = 1 << 20
MAX_PROXY_ANSWER = 1 << 14


class Relay:
    """Serves one container until this process ends."""

    def __init__(self, listener: socket.socket, route: Route) -> None:
        self._listener = listener
        self._route = route
        self._free_slots = threading.Semaphore(MAX_CONNECTIONS)
        self._last_fault = ("", 0.0)

    def start(self) -> None:
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while self._free_slots.acquire():
            try:
                client, _ = self._listener.accept()
            except OSError as error:  # the client has given up already, or file descriptors are short
                if error.errno in (errno.EINVAL, errno.EBADF):  # it listens no more
                    return
                self._free_slots.release()
                time.sleep(0.1)
                continue
            threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        try:
            with client:
                hello = self._read_hello(client)
                with self._connect() as server:
                    server.sendall(hello)
                    _copy_both_ways(client, server)
        except EOFError:
            pass
        except (OSError, ValueError) as error:
            self._report(str(error))
        finally:
            self._free_slots.release()

    def _read_hello(self, client: socket.socket) -> bytes:
        """Returns the first bytes. The route may end at the silo's outlet, which also leads to other jobs' servers, so
        the name in them has to be the right one. Raises ValueError, EOFError or OSError."""
        client.settimeout(CONNECT_SECONDS)
        received = b""
        while True:
            with contextlib.suppress(client_hello.Incomplete):
                if client_hello.server_name(received) != self._route.name.lower():
                    raise ValueError("it names another server than the job's")
                return received
            more = client.recv(client_hello.MOST_BYTES)
            if not more:
                raise EOFError
            received += more

    def _connect(self) -> socket.socket:
        """Connects to the job's server, through a proxy if one applies.

        Raises:
            OSError: If the connection fails.
            ProxyError: If a proxy variable is invalid.
        """
        route = self._route
        proxy = proxies.proxy_for(route.host, route.port, route.proxies)
        if proxy is None:
            return socket.create_connection((route.host, route.port), CONNECT_SECONDS)
        return _connect_through(proxy, address.join(route.host, route.port))

    def _report(self, fault: str) -> None:
        """Writes into the client's log. The client itself sees only that its connection was closed."""
        last, at = self._last_fault
        if fault != last or time.monotonic() - at > QUIET_SECONDS:
            self._last_fault = fault, time.monotonic()
            target = address.join(self._route.host, self._route.port)
            print(f"umbel: the container's connection to {target} has failed: {fault}", file=sys.stderr, flush=True)


def _connect_through(proxy: str, target: str) -> socket.socket:
    """Opens a tunnel by HTTP's CONNECT. Raises OSError."""
    reason_to_wait = refused_passwords.reason_to_wait(proxy)
    if reason_to_wait:
        raise OSError(reason_to_wait)
    url = urlsplit(proxy)
    lines = [f"CONNECT {target} HTTP/1.1", f"Host: {target}"]
    if url.username is not None:
        login = unquote_to_bytes(f"{url.username}:{url.password or ''}")
        lines.append(f"Proxy-Authorization: Basic {base64.b64encode(login).decode()}")
    with contextlib.ExitStack() as on_failure:
        tunnel = on_failure.enter_context(socket.create_connection((url.hostname, url.port or 80), CONNECT_SECONDS))
        tunnel.sendall("\r\n".join([*lines, "", ""]).encode())
        # In TLS the client speaks first, so nothing follows the proxy's answer yet.
        answer = b""
        while b"\r\n\r\n" not in answer and len(answer) < MAX_PROXY_ANSWER and (more := tunnel.recv(4096)):
            answer += more
        code = answer.partition(b" ")[2][:3]
        status = int(code) if code.isdigit() else 0
        if status in refused_passwords.STATUSES:
            refused_passwords.note(proxy)
        if status // 100 != 2:
            raise OSError(f"the proxy {proxies.shown(proxy)} answers with {status or 'no HTTP'}")
        on_failure.pop_all()
    return tunnel


def _copy_both_ways(client: socket.socket, server: socket.socket) -> None:
    """Returns when both directions have ended."""
    for connection in (client, server):
        connection.settimeout(None)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    server.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    keepalive.set_timing(server, idle=60, interval=20, probes=3)
    downstream = threading.Thread(target=_copy_one_way, args=(server, client), daemon=True)
    downstream.start()
    _copy_one_way(client, server)
    downstream.join(LINGER_SECONDS)
    _shut_down(client, server)
    downstream.join()


def _copy_one_way(source: socket.socket, sink: socket.socket) -> None:
    if sys.platform != "linux":
        raise OSError("containers need Linux")
    pipe_out, pipe_in = os.pipe()
    try:
        with contextlib.suppress(OSError):  # the user's pipes may have used up their share
            fcntl.fcntl(pipe_in, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
        while bytes_in_pipe := os.splice(source.fileno(), pipe_in, PIPE_BYTES):
            while bytes_in_pipe:
                bytes_in_pipe -= os.splice(pipe_out, sink.fileno(), bytes_in_pipe)
        sink.shutdown(socket.SHUT_WR)
    except OSError:
        _shut_down(source, sink)
    finally:
        os.close(pipe_out)
        os.close(pipe_in)


def _shut_down(*connections: socket.socket) -> None:
    """Ends the connections, and so wakes the thread of the other direction."""
    for connection in connections:
        with contextlib.suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)
