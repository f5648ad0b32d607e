"""Devices of a pool: all have one certificate, and each a name of its own."""

import asyncio
import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors.numpy import load_file

from umbel.wire.credentials import Credentials
from umbel.wire.transport import TransportError

from .deployment import APP, PATIENCE, SERVER_NAME, Deployment, deployed
from .first_answers import first_answer
from .pool_job import NAME, ROUNDS, fleet, job


async def final_refusal(server: Deployment, credentials: Credentials) -> str:
    """Tries again like a client. If gRPC writes to a call that the server has just ended, it does not say why."""
    while True:
        with pytest.raises(TransportError) as refused:
            await first_answer(server, credentials)
        if not refused.value.retry:
            return str(refused.value)


async def test_the_certificate_of_a_pool_needs_the_name_of_a_device(scheme: str, tmp_path: Path) -> None:
    with deployed(tmp_path, job(scheme), scheme) as server:
        phones = fleet(server, "phones")
        assert await first_answer(server, replace(phones, device=NAME)) == "welcome"
        for refused in ("", "short", "x" * 65, "../../silo/hospital"):
            assert "must name the device" in await final_refusal(server, replace(phones, device=refused))
        assert await first_answer(server, replace(fleet(server, "tablets"), device=NAME)) == "refused"
        assert await first_answer(server, replace(server.credentials("silo-1"), device=NAME)) == "refused"


def run_devices(server: Deployment, tmp_path: Path, count: int) -> list[dict[str, Any]]:
    """Runs `umbel client` for each device until the job ends, and returns its history."""
    tls = fleet(server, "phones").certificate.parent
    devices = []
    for number in range(count):
        command = [sys.executable, "-m", "umbel", "client", "--server", server.url, "--server-name", SERVER_NAME]
        command += ["--tls", str(tls), "--client", "counting:app", "--path", str(APP)]
        command += ["--state", str(tmp_path / f"device-{number}")]
        with (tmp_path / f"device-{number}.log").open("wb") as log:
            devices.append(subprocess.Popen(command, stdout=log, stderr=log))
    try:
        codes = [device.wait(PATIENCE) for device in devices]
    finally:
        for device in devices:
            device.kill()
    assert codes == [0] * count, (tmp_path / "device-0.log").read_text()
    assert server.process.wait(PATIENCE) == 0
    return [json.loads(line) for line in (tmp_path / "state/history.jsonl").read_text().splitlines()]


def test_devices_train_to_the_end(scheme: str, tmp_path: Path) -> None:
    """Three `umbel client` with the same files, and no names."""
    with deployed(tmp_path, job(scheme, restSeconds=0), scheme) as server:
        rounds = run_devices(server, tmp_path, 3)
    assert [record["full"] for record in rounds] == [3, 3]
    assert np.array_equal(load_file(tmp_path / "device-1/model.safetensors")["w"], np.full(4, 2, np.float32))


async def test_devices_take_turns_under_a_bound_and_older_clients_are_refused(scheme: str, tmp_path: Path) -> None:
    bounded = job(scheme)
    noise = {"unit": "Member", "epsilon": 2, "delta": 1e-5, "clip": 1, "maxParticipations": 1}
    bounded["spec"]["privacy"] = {
        "minCohort": 1,
        "minExamples": 1,
        "allowSmallCohort": True,
        "differentialPrivacy": noise,
    }
    bounded["spec"]["rounds"] = {**ROUNDS, "updates": 1, "quorum": 1, "overSelection": 1}
    bounded["spec"]["metrics"] = [{"name": "loss", "min": 0, "max": 9}]
    bounded["spec"]["evaluation"] = {"everyRounds": 2}
    with deployed(tmp_path, bounded, scheme) as server:
        device = replace(fleet(server, "phones"), device=NAME)
        assert await first_answer(server, device, features=()) == "refused"
        assert await first_answer(server, device, features=["counts-participations"]) == "welcome"
        rounds = await asyncio.to_thread(run_devices, server, tmp_path, 3)
    assert [record["full"] for record in rounds] == [1, 1]
    assert "loss" in rounds[-1]["evaluate"]
    for number in range(3):
        assert list(json.loads((tmp_path / f"device-{number}/participations.json").read_text()).values()) == [1]
