"""`umbel conformance` leaves no worker of a client behind. A worker holds a named pipe, which closes when it ends."""

import asyncio
import os
from pathlib import Path

import pytest

from umbel.conformance.runner import client_process

pytestmark = pytest.mark.process


@pytest.mark.parametrize("canceled", [True, False], ids=["canceled while it starts", "ended by itself"])
async def test_the_workers_of_a_client_end_with_it(tmp_path: Path, canceled: bool) -> None:
    os.mkfifo(pipe := tmp_path / "pipe")
    worker = "(echo started; read line <&3; echo survived) &"
    os.mkfifo(go_on := tmp_path / "go-on")
    script = f"exec 3<>{go_on} >{pipe}; {worker} read line <&3"

    async def check() -> None:
        async with client_process(["sh", "-c", script], tmp_path / "output") as process:
            process.kill()
            await process.wait()

    running = asyncio.create_task(check())
    for _ in range(2):  # enough turns of the loop to start the process, and too few to return it
        await asyncio.sleep(0)
    with pipe.open() as said, go_on.open("r+b", buffering=0) as signals:
        assert said.readline() == "started\n"  # blocks the loop
        if canceled:
            running.cancel()
        await asyncio.wait([running])
        assert running.cancelled() == canceled
        signals.write(b"\n\n")
        assert said.read() == ""
