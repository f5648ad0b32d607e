"""A real server refuses a certificate that is still valid once the operator has pinned another key."""

from pathlib import Path

import grpc
import pytest
from cryptography import x509

from umbel.common.contracts.pinned_keys import NO_KEY, fingerprint
from umbel.wire import pki, tls
from umbel.wire.credentials import Credentials
from umbel_operator.hub.admin import Admin
from umbel_operator.hub.observed import ServerInstructions

from .cohort import SILOS
from .deployment import JOB, NAMESPACE, Deployment, deployed, eventually, manifest
from .speaking import Member, dial

OPERATOR = pki.operator_id("umbel.local")


async def pin(server: Deployment, files: Credentials | None) -> None:
    """Tells the server the key of silo-1, with the operator's own code."""
    key = fingerprint(x509.load_pem_x509_certificate(files.certificate.read_bytes()).public_key()) if files else NO_KEY
    admin = Admin(lambda: tls.client_context(server.authority.issue(server.folder / "operator", OPERATOR)))
    instructions = ServerInstructions(1, frozenset(SILOS), 9, 600, 4, 3, "", keys={"silo-1": key})
    try:
        await admin.send(server.endpoints["admin"].removeprefix("https://"), JOB, NAMESPACE, instructions)
    finally:
        await admin.close()


async def connected(server: Deployment, count: int) -> None:
    await eventually(lambda: server.metrics()["fl_silos{state=connected}"] == count, f"{count} sessions")


async def test_a_revoked_key_loses_its_session_and_gets_no_model(tmp_path: Path, scheme: str) -> None:
    with deployed(tmp_path, manifest(SILOS), scheme, more=("--operator", OPERATOR)) as server:
        old = server.credentials("silo-1")
        new = server.authority.issue(tmp_path / "new", pki.silo_id("umbel.local", "silo-1"))
        await pin(server, old)
        async with (
            Member("silo-1", dial(server.url, old)) as earlier,
            Member("silo-1", dial(server.url, new)) as later,
            Member("silo-2", dial(server.url, server.credentials("silo-2"))) as other,
        ):
            for member in (earlier, other):
                await member.join(10)
            await connected(server, 2)
            await pin(server, old)
            model = await earlier.model(0)
            await connected(server, 2)

            await pin(server, None)
            await connected(server, 1)
            await pin(server, new)
            with pytest.raises(grpc.aio.AioRpcError, match="has revoked this certificate"):
                await earlier.model(0)
            await later.join(10)
            await connected(server, 2)
            assert (await later.model(0) == model).all()
