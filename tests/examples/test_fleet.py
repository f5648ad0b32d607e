"""A fleet of real Python and C clients on loopback: it behaves as its simulation does, and follows successive jobs."""

import itertools
import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from example_jobs.fleet import PATIENCE, SIZE, Fleet, pool_spec, run_two_jobs
from example_jobs.fleet_servers import Servers, count_committed_rounds
from example_jobs.mixed import EXAMPLE, build
from manifests import job_manifest
from process.harness import wait_for

import umbel
from umbel.rounds.members.presence import HOUR, Presence
from umbel.rounds.members.virtual_pool import VirtualPool

pytestmark = [pytest.mark.process, pytest.mark.system]
LONG_REST = 10**6  # seconds: nobody returns during the test
NOTING_CLIENT = """
from client import Softmax

class Noting(Softmax):
    def fit(self, parameters, ctx):
        with open(ctx.config["tasks"], "a") as tasks:
            print(int(ctx.dataset.name.split("-")[1]) - 1, file=tasks)
        return super().fit(parameters, ctx)

app = Noting()
"""


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build(tmp_path_factory.mktemp("c") / "source")


def test_a_fleet_runs_two_successive_jobs(program: Path, tmp_path: Path) -> None:
    servers, fleet = Servers(tmp_path), Fleet(tmp_path)
    with fleet.running(program, *servers.device_options, "--jobs", "2"):
        run_two_jobs(fleet, servers.run, store=f"file://{tmp_path}")


def simulate(spec: dict[str, Any], folder: Path) -> tuple[int, list[int], set[int], set[int]]:
    """Returns the number of committed rounds, and the devices that have trained, were charged, and are resting."""
    shutil.copytree(EXAMPLE, folder, ignore=lambda _, names: [name for name in names if not name.endswith(".py")])
    (folder / "noting.py").write_text(NOTING_CLIENT)
    app = {"client": "noting:app", "config": spec["app"]["config"] | {"tasks": str(folder / "tasks")}}
    (folder / "job.yaml").write_text(json.dumps(job_manifest("c-client", spec | {"app": app})))
    device = {"seconds": 1, "eligible": [0.4] * 24}
    settings = {"dataset": "digits-{client}-of-10", "clientState": {"check": False}, "device": device}
    (folder / "simulation.yaml").write_text(json.dumps(settings))
    pools: list[VirtualPool] = []
    initialize = VirtualPool.__init__

    def note_pool(pool: VirtualPool, *arguments: Any, **options: Any) -> None:
        pools.append(pool)
        initialize(pool, *arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(VirtualPool, "__init__", note_pool)
        run = umbel.simulate(folder / "job.yaml", population=SIZE, out=folder / "run", quiet=True)
    end = pools[-1].to_json()
    trained = sorted(map(int, (folder / "tasks").read_text().split()))
    charged = {number for number, _ in end["remaining"]}
    return count_committed_rounds(run.path / "server/state"), trained, charged, set(end["resting"])


def eligible_by_hour() -> Iterator[set[int]]:
    """Yields the devices that the simulation makes eligible in each hour."""
    for hour in itertools.count():
        presence = Presence([0.4], rest=0, seed=0, clock=lambda hour=hour: hour * HOUR)
        yield set(filter(presence.is_available, range(SIZE)))


@pytest.mark.parametrize("bound", [1, 2])
def test_real_devices_behave_as_their_simulation(program: Path, tmp_path: Path, bound: int) -> None:
    """Three rounds need nine of the ten devices, so the job stalls if two of them rest or are charged in vain.

    The real devices are eligible in the same hours as the virtual ones. Their next hour begins when nothing more can
    happen in this one. With a bound of 1 the budget keeps a device from a second task, and with 2 only its rest does.
    """
    spec = pool_spec(updates=3, rounds=3, rest=LONG_REST, bound=bound)
    simulated_rounds, trained, charged, resting = simulate(spec, tmp_path / "simulation")
    assert simulated_rounds == 3
    assert trained == sorted(charged)
    assert len(trained) == 9
    assert resting <= charged
    # The last round's devices stay for the final model. A virtual device without participations just leaves.
    assert len(resting) == (0 if bound == 1 else 6)

    servers, fleet = Servers(tmp_path), Fleet(tmp_path)
    with servers.run(spec) as job, fleet.running(program, *servers.device_options):
        fleet.wait_for_each(range(SIZE), lambda device: "not eligible" in device.log, "to start")
        charged, waiting, rounds = set(), set(), 0
        for eligible in eligible_by_hour():
            fleet.make_eligible(waiting & eligible)
            servers.wait_until_connected(len(waiting & eligible))
            fleet.make_eligible(eligible)
            possible_rounds, left_over = divmod(len(eligible - charged), 3)
            rounds += possible_rounds
            wait_for(lambda rounds=rounds: job.committed_rounds() == rounds, f"round {rounds}", PATIENCE)
            charged = {device.number for device in fleet.devices if device.participations()}
            if rounds == simulated_rounds:
                break
            fleet.wait_for_each(charged, lambda device: device.rest_seconds() >= LONG_REST, "to rest")
            servers.wait_until_connected(left_over)
            waiting = eligible - charged
        fleet.wait_for_each(charged, lambda device: device.has_trained(), "to log their training")
        counts = [device.participations() for device in fleet.devices]
        assert counts == [int(device.has_trained()) for device in fleet.devices]
        assert sum(counts) == 9
        assert {device.number for device in fleet.devices if device.rest_seconds() >= LONG_REST} <= charged
