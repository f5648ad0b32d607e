"""A fleet of real Python and C clients for the job of `examples/c-client`, and its life through two jobs.

Only the power supplies are simulated. Each device reads them from its own folder, and is eligible while it is charging.
"""

import json
import os
import re
import signal
import struct
import subprocess
import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import yaml
from process.harness import wait_for
from safetensors.numpy import load, load_file

from .mixed import EXAMPLE
from .running import ONE_THREAD

SIZE = 10
IN_PYTHON = (0, 4, 8)
PATIENCE = 400.0
# `umbel`, with the first argument as the folder that contains /sys.
LAUNCHER = """
import functools, pathlib, sys
from umbel.cli.start import main
from umbel.client.eligibility import from_option
from_option.Machine = functools.partial(from_option.Machine, root=pathlib.Path(sys.argv.pop(1)))
main()
"""


def digits() -> np.ndarray:
    """Returns one row for each image: 64 pixels, and the digit."""
    from sklearn.datasets import load_digits

    return np.column_stack(load_digits(return_X_y=True)).astype(int)


def pool_spec(*, updates: int, rounds: int, rest: int, bound: int | None = None) -> dict[str, Any]:
    """Returns a job's spec. With a ``bound`` for the participations, a round hardly changes the model."""
    spec = yaml.safe_load((EXAMPLE / "job.yaml").read_text())["spec"]
    del spec["silos"]
    spec["pool"] = {"name": "phones", "restSeconds": rest}
    spec["rounds"] = {"total": rounds, "updates": updates, "quorum": updates, "overSelection": 1, "timeoutSeconds": 300}
    spec["evaluation"] = {"everyRounds": 0}
    spec["privacy"] = {"minCohort": updates, "allowSmallCohort": True}
    spec["server"] = {"transports": ["http"]}
    if bound:
        budget = {"unit": "Member", "epsilon": 8, "delta": 1e-3, "clip": 0.001, "maxParticipations": bound}
        spec["privacy"]["differentialPrivacy"] = budget
    return dict(spec)


class Device:
    """One device's files and process."""

    process: subprocess.Popen[bytes]

    def __init__(self, folder: Path, number: int) -> None:
        self.number = number
        self.folder = folder
        self.state = folder / "state"
        self._supplies = folder / "sys/class/power_supply"
        for supply, kind in (("AC", "Mains"), ("BAT0", "Battery")):
            (self._supplies / supply).mkdir(parents=True)
            (self._supplies / supply / "type").write_text(kind)
        self.plug_in(False)

    def command(self, program: Path) -> list[str | Path]:
        if self.number in IN_PYTHON:
            return [
                *(sys.executable, "-c", LAUNCHER, self.folder, "client", "--client", "client:app", "--path", EXAMPLE),
                *("--dataset", f"digits-{self.number + 1}-of-{SIZE}", "--eligibility", '{"charging": true}'),
            ]
        data = self.folder / "digits.txt"
        np.savetxt(data, np.roll(digits()[self.number :: SIZE], 1, axis=1), fmt="%d")
        return [program, "--data", data, "--out", self.folder / "model.bin", "--power", self._supplies]

    def plug_in(self, plugged: bool) -> None:
        (self.folder / "online").write_text(str(int(plugged)))
        (self.folder / "online").replace(self._supplies / "AC/online")

    @property
    def log(self) -> str:
        return (self.folder / "log").read_text()

    def has_trained(self) -> bool:
        return re.search(r"round \d+: update", self.log) is not None

    def has_model(self, expected: dict[str, np.ndarray]) -> bool:
        path = self.state / "model.safetensors" if self.number in IN_PYTHON else self.folder / "model.bin"
        if not path.exists():
            return False
        stored = flatten(load_file(path)) if self.number in IN_PYTHON else np.fromfile(path, "<f4")
        return np.array_equal(stored, flatten(expected))

    def participations(self) -> int:
        """Returns the sum of the counts on the device's disk."""
        if self.number in IN_PYTHON:
            path = self.state / "participations.json"
            return sum(json.loads(path.read_text()).values()) if path.exists() else 0
        records = (self.state / "participations").read_bytes()[:-16]  # without the checksum
        return sum(count for (count,) in struct.iter_unpack("<16xIx", records))

    def rest_seconds(self) -> float:
        """Returns the length of the last pause that the device has stored."""
        path = self.state / ("rest.json" if self.number in IN_PYTHON else "rest")
        if not path.exists():
            return 0.0
        text = path.read_text()
        return float(json.loads(text)["seconds"] if self.number in IN_PYTHON else text.split()[1])


def flatten(model: dict[str, np.ndarray]) -> np.ndarray:
    return np.concatenate([model["bias"], model["weight"].ravel()])


class Fleet:
    def __init__(self, folder: Path) -> None:
        self.devices = [Device(folder / f"device-{number}", number) for number in range(SIZE)]

    @contextmanager
    def running(
        self, program: Path, *options: str | Path, popen: Callable[..., subprocess.Popen[bytes]] = subprocess.Popen
    ) -> Iterator[None]:
        """Runs all devices with these options, and prints their logs if the test fails."""
        started = []
        try:
            for device in self.devices:
                command = [*device.command(program), *options, "--state", device.state]
                with (device.folder / "log").open("wb") as log:
                    device.process = popen(list(map(str, command)), stdout=log, stderr=log, env=os.environ | ONE_THREAD)
                started.append(device)
            yield
        except BaseException:
            for device in started:
                print(f"--- device {device.number}, exit code {device.process.poll()}\n{device.log[-1500:]}")
            raise
        finally:
            for device in started:
                device.process.kill()
                device.process.wait()

    def make_eligible(self, numbers: Collection[int]) -> None:
        for device in sorted(self.devices, key=lambda device: device.number in numbers):
            device.plug_in(device.number in numbers)

    def wait_for_each(self, numbers: Collection[int], condition: Callable[[Device], object], what: str) -> None:
        def is_met(device: Device) -> bool:
            assert not device.process.poll(), f"device {device.number} has failed"
            return bool(condition(device))

        wait_for(lambda: all(is_met(self.devices[n]) for n in numbers), f"devices {numbers} {what}", PATIENCE)


@dataclass(frozen=True)
class RunningJob:
    """``output`` returns the file at ``model.output.uri``, or None until the job has written it."""

    committed_rounds: Callable[[], int]
    output: Callable[[], bytes | None]


StartJob = Callable[[dict[str, Any]], AbstractContextManager[RunningJob]]
SHIFTS = ((0, 1, 2, 3), (4, 5, 6, 7), (8, 9, 2, 3))  # 40% of the fleet is eligible at a time
OFFLINE = (0, 1)  # one device in each language
REST_SECONDS = 5


def run_two_jobs(fleet: Fleet, start_job: StartJob, store: str) -> None:
    """Takes a fleet that runs with ``--jobs 2`` through two jobs, whose models go to the folder ``store``."""
    spec = pool_spec(updates=4, rounds=2, rest=REST_SECONDS)
    spec["model"] = {"output": {"uri": f"{store}/first.safetensors"}}
    first = _run_job(fleet, start_job, spec)
    table = digits()
    predictions = (table[:, :-1] / 16 @ first["weight"] + first["bias"]).argmax(axis=1)
    assert (predictions == table[:, -1]).mean() > 0.7
    assert [device.process.poll() for device in fleet.devices] == [None] * SIZE

    spec = pool_spec(updates=4, rounds=2, rest=REST_SECONDS, bound=1)
    initial = {"from": "Checkpoint", "uri": f"{store}/first.safetensors"}
    spec["model"] = {"initial": initial, "output": {"uri": f"{store}/second.safetensors"}}
    second = _run_job(fleet, start_job, spec)
    # Clipped updates and their noise are tiny, so this model is near the first only if the job started from it.
    assert 0 < np.linalg.norm(flatten(second) - flatten(first)) < 0.05 * np.linalg.norm(flatten(first))
    assert [device.process.wait(PATIENCE) for device in fleet.devices] == [0] * SIZE
    assert [device.participations() for device in fleet.devices] == [1] * 8 + [0] * 2


def _run_job(fleet: Fleet, start_job: StartJob, spec: dict[str, Any]) -> dict[str, np.ndarray]:
    """Returns the final model once every device has it. Each of the first two shifts trains one round."""
    earlier_rests = [device.log.count("back in") for device in fleet.devices]
    fleet.make_eligible(SHIFTS[0])
    with start_job(spec) as job:
        wait_for(lambda: job.committed_rounds() == 1, "round 1", PATIENCE)
        fleet.wait_for_each(SHIFTS[0], lambda d: d.log.count("back in") > earlier_rests[d.number], "to rest")
        fleet.wait_for_each(SHIFTS[0], lambda device: device.rest_seconds() > REST_SECONDS, "to store their rest")
        for number in OFFLINE:
            fleet.devices[number].process.send_signal(signal.SIGSTOP)
        fleet.make_eligible(SHIFTS[1])
        model = load(wait_for(job.output, "the final model", PATIENCE))
        for shift in SHIFTS[1:]:
            fleet.make_eligible(shift)
            fleet.wait_for_each(shift, lambda device: device.has_model(model), "to get the model")
        assert not any(fleet.devices[number].has_model(model) for number in OFFLINE)
        fleet.make_eligible(SHIFTS[0])
        for number in OFFLINE:
            fleet.devices[number].process.send_signal(signal.SIGCONT)
        fleet.wait_for_each(OFFLINE, lambda device: device.has_model(model), "to get the model on their return")
    return model
