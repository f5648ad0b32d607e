"""After its job's end, a real server waits for an operator that stops it, and exits by itself for any other."""

import asyncio
from pathlib import Path

from umbel.common.contracts import exit_codes
from umbel.wire import tls
from umbel_operator.hub.admin import Admin

from .cohort import SILOS
from .deployment import JOB, NAMESPACE, PATIENCE, deployed, manifest
from .operator_calls import OPERATOR, call


async def test_it_stays_until_the_operator_stops_it(tmp_path: Path) -> None:
    with deployed(tmp_path, manifest(SILOS), more=("--operator", OPERATOR)) as server:
        context = tls.client_context(server.authority.issue(tmp_path / "operator", OPERATOR))
        admin = Admin(lambda: context)
        address = server.endpoints["admin"].removeprefix("https://")
        try:
            assert not (await admin.status(address, JOB, NAMESPACE)).handed_over
            await call(server, "POST", "/cancel")
            while not (await admin.status(address, JOB, NAMESPACE)).handed_over:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
            assert (await admin.status(address, JOB, NAMESPACE)).reason == "Cancelled"
        finally:
            await admin.close()
        server.process.terminate()
        assert await asyncio.to_thread(server.process.wait, PATIENCE) == exit_codes.FAILED


async def test_it_exits_if_no_operator_asks_it_to_stay(tmp_path: Path) -> None:
    with deployed(tmp_path, manifest(SILOS), more=("--operator", OPERATOR)) as server:
        await call(server, "POST", "/cancel")
        while (await call(server, "GET", "/status"))["phase"] != "Failed":  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        assert await asyncio.to_thread(server.process.wait, PATIENCE) == exit_codes.FAILED
