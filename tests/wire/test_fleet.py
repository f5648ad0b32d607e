"""A real server with played devices: who rests, what the server publishes, and the handover of the final model."""

import asyncio
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

from umbel.wire import pki
from umbel.wire import umbel_pb2 as pb

from .deployment import PATIENCE, Deployment, deployed, eventually, manifest
from .operator_calls import OPERATOR, call
from .speaking import Member, dial, update_of, upload_frames

DAY = 86_400


def job(total: int, pool: dict[str, Any], **spec: Any) -> dict[str, Any]:
    rounds = {"total": total, "updates": 3, "quorum": 3, "overSelection": 1.0, "maxConsecutiveAbandoned": 9}
    privacy = {"minCohort": 3, "allowSmallCohort": True}
    made = manifest([], rounds=rounds, privacy=privacy, pool={"name": "phones", **pool}, **spec)
    del made["spec"]["silos"]
    return made


class DeviceChannel:
    """A gRPC channel that names the device in every call."""

    def __init__(self, channel: Any, name: str) -> None:
        self._channel = channel
        self._metadata = [("umbel-device", name)]
        self.close = channel.close

    def __getattr__(self, kind: str) -> Any:
        return lambda method: partial(getattr(self._channel, kind)(method), metadata=self._metadata)


async def join(stack: AsyncExitStack, server: Deployment, *numbers: int) -> list[Member]:
    key = server.authority.issue(server.folder / "phones", pki.pool_id("umbel.local", "phones"))
    devices = [Member(str(number), DeviceChannel(dial(server.url, key), f"{number:016}")) for number in numbers]
    for device in devices:
        await stack.enter_async_context(device)
        await device.join(100)
    return devices


async def complete(stack: AsyncExitStack, server: Deployment) -> str:
    """Plays a job of one round to its end. Returns the digest of the final model."""
    devices = await join(stack, server, 1, 2, 3)
    for device in devices:
        header = device.header(await device.task())
        await device.put(upload_frames(header, update_of(device.up, 1).tobytes()))
    for device in devices:
        finished = await device.expect("finished")
        await device.say(pb.ClientMessage(stored=pb.Stored()))
    return str(finished.model_digest)


async def test_the_status_shows_resting_and_failing_devices(tmp_path: Path) -> None:
    with deployed(tmp_path, job(2, {"restSeconds": DAY}), more=("--operator", OPERATOR)) as server:
        async with AsyncExitStack() as stack:
            devices = await join(stack, server, 1, 2, 3)
            tasks = [await device.task() for device in devices]
            for device in devices:
                await device.model(0)
            await devices[0].decline(tasks[0])
            assert (await devices[0].expect("refused")).seconds > DAY
            for number in (4, 7):
                devices = await join(stack, server, number, number + 1, number + 2)
                await devices[0].decline(await devices[0].task())
                await devices[0].expect("refused")
                for device in devices[1:]:  # these have not accepted their tasks
                    await device.close()
                await eventually(lambda: server.metrics()["fl_devices{state=connected}"] == 0, "the devices to leave")
        await eventually(lambda: server.metrics()["fl_rounds_total{outcome=abandoned}"] == 3, "the last release")
        status = await call(server, "GET", "/status")
        metrics = server.metrics()
    assert status["reason"] == "WaitingForRestingDevices"
    assert status["warnings"]["DevicesFailing"].startswith(
        "3 of 9 invitations to train failed because the device could"
    )
    assert (metrics["fl_devices{state=resting}"], metrics["fl_silos{state=absent}"]) == (5, 0)
    expiry = pki.expiry((tmp_path / "phones/tls.crt").read_bytes())
    assert expiry - PATIENCE < metrics["fl_pool_certificate_expiry_timestamp_seconds"] <= expiry


async def test_a_device_gets_the_final_model_from_a_restarted_server(tmp_path: Path) -> None:
    output = tmp_path / "out.safetensors"
    handing_over = job(1, {"handoverSeconds": DAY}, model={"output": {"uri": output.as_uri()}})
    with deployed(tmp_path, handing_over) as server:
        async with AsyncExitStack() as stack:
            digest = await complete(stack, server)
        await eventually(lambda: '"handover"' in server.log(), "the handover")
    output.write_bytes(b"the next job's model")
    (tmp_path / "endpoints.json").unlink()
    with deployed(tmp_path, handing_over) as server:
        async with AsyncExitStack() as stack:
            (device,) = await join(stack, server, 4)
            assert (await device.expect("finished")).model_digest == digest
            await device.model(1)
        await eventually(lambda: "output_written" in server.log(), "the output")
    assert output.read_bytes() == b"the next job's model"
    other = tmp_path / "other.safetensors"
    (tmp_path / "endpoints.json").unlink()
    with deployed(tmp_path, job(1, {"handoverSeconds": DAY}, model={"output": {"uri": other.as_uri()}})) as server:
        await eventually(lambda: "output_written" in server.log(), "the output")
        await eventually(other.exists, "the copy at the new URI")


async def test_the_server_exits_after_the_handover(tmp_path: Path) -> None:
    with deployed(tmp_path, job(1, {"handoverSeconds": 1})) as server:
        async with AsyncExitStack() as stack:
            await complete(stack, server)
        assert await asyncio.to_thread(server.process.wait, PATIENCE) == 0
