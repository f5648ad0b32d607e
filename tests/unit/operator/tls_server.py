"""A TLS server that plays an API server, and a proxy that leads to it."""

import asyncio
import datetime
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

PEM, PKCS8 = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8


def pair(name: str, issuer: Any = None, key: Any = None) -> tuple[Any, x509.Certificate]:
    """Returns certificate and key without key identifiers, as old authorities have them."""
    own = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    now = datetime.datetime.now(datetime.UTC)
    made = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.subject if issuer else subject)
        .public_key(own.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(hours=1))
        .not_valid_after(now + datetime.timedelta(hours=1))
        .add_extension(x509.BasicConstraints(ca=issuer is None, path_length=None), critical=True)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
    )
    return own, made.sign(key or own, hashes.SHA256())


def pem(key: Any, certificate: x509.Certificate) -> tuple[str, str]:
    plain = key.private_bytes(PEM, PKCS8, serialization.NoEncryption())
    return certificate.public_bytes(PEM).decode(), plain.decode()


@asynccontextmanager
async def serving(
    folder: Path,
    name: str,
    issuer: x509.Certificate,
    key: Any,
    answer: Callable[[web.Request], Awaitable[web.StreamResponse]],
    *,
    asks_for_certificate: bool = True,
) -> AsyncIterator[str]:
    """Yields the server's URL. ``name``: the only one in its certificate."""
    certificate, own = pem(*pair(name, issuer, key))
    (folder / "server.pem").write_text(certificate + own)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cadata=issuer.public_bytes(PEM).decode())
    context.load_cert_chain(folder / "server.pem")
    context.verify_mode = ssl.CERT_OPTIONAL if asks_for_certificate else ssl.CERT_NONE
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Python 3.13's default, which such certificates do not meet
    app = web.Application()
    app.router.add_get("/{path:.*}", answer)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
    try:
        yield f"https://127.0.0.1:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()


@asynccontextmanager
async def proxy_to(url: str) -> AsyncIterator[tuple[str, list[str]]]:
    """Yields the URL of a proxy, and the targets that it was asked for. It connects each of them to ``url``."""
    asked: list[str] = []
    there = urlsplit(url)

    async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.append((await reader.readuntil(b"\r\n\r\n")).decode().split()[1])
        answers, server = await asyncio.open_connection(there.hostname, there.port)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await asyncio.gather(copy(reader, server), copy(answers, writer))

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while block := await reader.read(1 << 16):
            writer.write(block)
            await writer.drain()
        writer.close()

    async with await asyncio.start_server(connect, "127.0.0.1", 0) as server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", asked
