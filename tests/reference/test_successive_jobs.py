"""Real devices that follow two jobs with `--jobs`, or arrive during `pool.handoverSeconds`, get the reference's models.

Both settings need a pool and real processes, so they are no axes of `cases`.
"""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
from example_jobs.fleet import PATIENCE
from example_jobs.fleet_servers import Servers
from process.harness import wait_for
from reference.cases import Case
from reference.comparing import assert_model, job_file
from reference.numpy_federation import Answer, Federation, Round
from safetensors.numpy import load_file

pytestmark = pytest.mark.process
ROUNDS = 2  # of each job
TRAINING, LATE = "abc", "d"
# A device has no name, so its dataset tells the client which loss to use.
DEVICE_CLIENT = """
import copy
from quadratic import Quadratic

def named(ctx):
    ctx = copy.copy(ctx)
    object.__setattr__(ctx, "silo", ctx.dataset.name)
    return ctx

class Device(Quadratic):
    def num_examples(self, ctx):
        return super().num_examples(named(ctx))

    def fit(self, parameters, ctx):
        return super().fit(parameters, named(ctx))

app = Device()
"""


def pool_spec(case: Case, model: dict[str, Any]) -> dict[str, Any]:
    spec = case.manifest()["spec"]
    del spec["silos"]
    spec["app"]["client"] = "device:app"
    rounds = {"total": ROUNDS, "updates": len(TRAINING), "quorum": len(TRAINING), "overSelection": 1}
    pool = {"name": "phones", "restSeconds": 0, "handoverSeconds": 3600}
    others = {"evaluation": {"everyRounds": 0}, "server": {"transports": ["http"]}}
    return spec | others | {"pool": pool, "rounds": rounds, "model": model}


@contextmanager
def run_device(name: str, folder: Path, *options: str | Path) -> Iterator[subprocess.Popen[bytes]]:
    command = [sys.executable, "-m", "umbel", "client", "--client", "device:app", "--path", folder / "job"]
    command += ["--dataset", name, "--state", folder / name, *options]
    with subprocess.Popen(list(map(str, command))) as device:
        try:
            yield device
        finally:
            device.kill()


def test_two_jobs_give_each_device_the_model_of_the_reference(tmp_path: Path) -> None:
    """The strategy has no state, so two jobs of two rounds equal one job of four."""
    case = Case("FedProx", buffers=True)
    rounds = [Round([Answer(name, version) for name in TRAINING]) for version in range(2 * ROUNDS)]
    wanted = Federation(case, rounds).models
    code = job_file(case, tmp_path).parent
    (code / "device.py").write_text(DEVICE_CLIENT)
    servers = Servers(tmp_path, code)
    first, second = ({"uri": f"file://{tmp_path}/{name}.safetensors"} for name in ("first", "second"))

    def check_device(name: str, version: int) -> None:
        model = load_file(tmp_path / name / "model.safetensors")
        assert_model(model, wanted[version].weights)
        assert model["count"] == wanted[version].count

    with ExitStack() as stack:
        options = (*servers.device_options, "--jobs", "2")
        devices = [stack.enter_context(run_device(name, tmp_path, *options)) for name in TRAINING]
        with servers.run(pool_spec(case, {"output": first})):
            for name in TRAINING:
                wait_for((tmp_path / name / "model.safetensors").exists, f"the first model on {name}", PATIENCE)
                check_device(name, ROUNDS)
            wait_for((tmp_path / "first.safetensors").exists, "the first job's output", PATIENCE)
        with servers.run(pool_spec(case, {"initial": {"from": "Checkpoint", **first}, "output": second})):
            assert [device.wait(PATIENCE) for device in devices] == [0] * len(TRAINING)
            late_device = stack.enter_context(run_device(LATE, tmp_path, *servers.device_options))
            assert late_device.wait(PATIENCE) == 0
    for name in TRAINING + LATE:
        check_device(name, 2 * ROUNDS)
