"""A real HAProxy on loopback."""

import contextlib
import shutil
import socket
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

from ..deployment import SERVER_NAME, Deployment
from .short_timers import IDLE_SECONDS

COMMON = "global\n maxconn 300\n nbthread 1\n tune.sndbuf.server 32768\n"
COMMON += "defaults\n timeout connect 1m\n timeout client 10m\n timeout server 10m\n"


def balancer(port: int) -> str:
    """Passes TLS through and closes idle connections, like the load balancer of a hub."""
    idle = int(1000 * IDLE_SECONDS)
    return f"\n mode tcp\n timeout client {idle}\n timeout server {idle}\n server hub 127.0.0.1:{port}\n"


def to_http2(server: Deployment, silo: str, port: int) -> str:
    """Stands in the silo and turns each HTTP/1.1 connection of its client into one of HTTP/2."""
    own = server.credentials(silo)
    return f""" ssl crt {_with_key(server.folder / "tls")}
 mode http
 retries 0
 http-reuse never
 option abortonclose
 server hub 127.0.0.1:{port} ssl alpn h2 proto h2 crt {_with_key(own.key.parent)} ca-file {own.authorities} \
sni str({SERVER_NAME})
"""


def _with_key(folder: Path) -> Path:
    (folder / "both.pem").write_text((folder / "tls.crt").read_text() + (folder / "tls.key").read_text())
    return folder / "both.pem"


@contextlib.contextmanager
def running(file: Path, sections: Mapping[str, str]) -> Iterator[dict[str, int]]:
    """Yields the port of each section, whose text goes on after the address of its ``bind``."""
    with contextlib.ExitStack() as stack:
        bound = {name: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for name in sections}
        listed = (f"listen {name}\n bind fd@{bound[name].fileno()}{text}" for name, text in sections.items())
        file.write_text(COMMON + "".join(listed))
        command = [shutil.which("haproxy") or "/usr/sbin/haproxy", "-db", "-f", file]
        process = stack.enter_context(subprocess.Popen(command, pass_fds=[it.fileno() for it in bound.values()]))
        stack.callback(process.kill)
        yield {name: it.getsockname()[1] for name, it in bound.items()}
