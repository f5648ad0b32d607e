"""Lets the ranks of one client find and identify each other.

Rank 0 writes its addresses to the state folder, which all nodes share. An address proves nothing. So both ends have to
prove that they hold the silo's own key.
"""

import asyncio
import contextlib
import errno
import json
import os
import random
import socket
import ssl
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from umbel.client.ranks.messages import LINE_BYTES, ChannelError
from umbel.client.ranks.place import Place
from umbel.common.files import write_private
from umbel.wire import keepalive
from umbel.wire.credentials import Credentials

MEETING_SECONDS = 300.0  # until all ranks are connected; a shared file system may take a minute to show a file
CONNECT_SECONDS = 10.0
POLL_SECONDS = 0.2
# Below the range of ephemeral ports.
FIRST_PORT = 20000
LAST_PORT = 32000


@dataclass(frozen=True, slots=True)
class Addresses:
    """The addresses at which the other ranks can reach rank 0.

    Attributes:
        hosts: The names of rank 0's host, the likeliest first.
        port: The channel's port.
        free_port: A port on the same host for the user's own libraries.
    """

    hosts: tuple[str, ...]
    port: int
    free_port: int

    def announce(self, path: Path) -> None:
        write_private(path, json.dumps([self.hosts, self.port, self.free_port]).encode())

    @classmethod
    def read(cls, path: Path) -> Addresses | None:
        """Returns None if the addresses are not there yet."""
        with contextlib.suppress(OSError, ValueError):
            os.listdir(path.parent)  # makes a network file system refresh the folder
            hosts, port, free = json.loads(path.read_text())
            return cls(tuple(hosts), int(port), int(free))
        return None


def address_file(state: Path, place: Place) -> Path:
    return state / f"ranks-{place.attempt}.json"


def remove_old_addresses(state: Path) -> None:
    """Deletes the files of earlier starts. A rank that read one would connect in vain."""
    for old in state.glob("ranks-*.json"):
        old.unlink(missing_ok=True)


def hosts(place: Place, own: str = "") -> tuple[str, ...]:
    """Returns the names by which other hosts may reach this host.

    Args:
        own: A name configured by the site, which replaces all others.
    """
    if own:
        return (own,)
    names = (place.node, socket.gethostname(), socket.getfqdn())
    return tuple(dict.fromkeys(name for name in names if name))


def free_port(taken: int = 0) -> int:
    """Returns a port that is free now, and that is not given to an outgoing connection by chance. It is not
    ``taken``."""
    while True:
        port = random.SystemRandom().randint(FIRST_PORT, LAST_PORT)
        with contextlib.suppress(OSError), socket.socket() as probe:
            probe.bind(("", port))
            if port != taken:
                return port


async def listen(
    welcome: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]],
    host: str,
    tls: ssl.SSLContext | None,
    taken: int = 0,
) -> asyncio.Server:
    """Listens on one port at all addresses of ``host``, or of this machine if ``host`` is empty.

    The port is chosen beforehand, because port 0 would give IPv4 and IPv6 different ports.

    Args:
        taken: A port that is reserved for another use.
    """
    while True:
        try:
            return await asyncio.start_server(welcome, host or None, free_port(taken), ssl=tls, limit=LINE_BYTES)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise


def server_tls(credentials: Credentials) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_cert_chain(credentials.certificate, credentials.key)
    context.load_verify_locations(credentials.authorities)
    context.verify_mode = ssl.CERT_REQUIRED  # so that the other end sends one; `same_key` checks it
    return context


def client_tls(credentials: Credentials) -> ssl.SSLContext:
    """Returns the TLS context for rank 0's address. It accepts any certificate, because `same_key` then makes a
    stricter check."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_cert_chain(credentials.certificate, credentials.key)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def same_key(writer: asyncio.StreamWriter, credentials: Credentials) -> bool:
    """Whether the other end has proved that it holds this silo's key."""
    connection = writer.get_extra_info("ssl_object")
    shown = connection.getpeercert(binary_form=True) if connection is not None else None
    if not shown:
        return False
    from cryptography import x509  # takes a tenth of a client's start, and most clients have one rank
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    def key(certificate: x509.Certificate) -> bytes:
        return certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)

    own = x509.load_pem_x509_certificate(credentials.certificate.read_bytes())
    return key(x509.load_der_x509_certificate(shown)) == key(own)


def keep_alive(writer: asyncio.StreamWriter) -> None:
    """Makes the kernel notice within a minute that the other node is gone."""
    connection = writer.get_extra_info("socket")
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    keepalive.set_timing(connection, idle=20, interval=10, probes=4)


async def find(path: Path) -> Addresses:
    """Returns rank 0's addresses as soon as they are there. Raises ChannelError."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(MEETING_SECONDS):
            while True:
                addresses = Addresses.read(path)
                if addresses is not None:
                    return addresses
                await asyncio.sleep(POLL_SECONDS)
    raise ChannelError(f"rank 0 has not written its address to {path}; check that all nodes share that folder")


async def connect(
    addresses: Addresses, credentials: Credentials
) -> tuple[str, asyncio.StreamReader, asyncio.StreamWriter]:
    """Returns the host that answers, and the channel to it. Raises ChannelError."""
    faults = []
    for host in addresses.hosts:
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                reader, writer = await asyncio.open_connection(
                    host, addresses.port, ssl=client_tls(credentials), limit=LINE_BYTES
                )
        except (OSError, TimeoutError) as error:
            faults.append(f"{host}: {error or 'no answer'}")
            continue
        if same_key(writer, credentials):
            keep_alive(writer)
            return host, reader, writer
        await close(writer)
        faults.append(f"{host}: a different program is listening")
    raise ChannelError(f"rank 0 cannot be reached at port {addresses.port} ({'; '.join(faults)})")


async def close(writer: asyncio.StreamWriter) -> None:
    writer.close()
    with contextlib.suppress(OSError, asyncio.CancelledError):
        await writer.wait_closed()
