"""Today's server refuses the client of 0.10.0. `e2e/test_upgrade.py` has that release's agent and server."""

from pathlib import Path

import pytest
import yaml
from manifests import job_manifest, silo_entries
from process import harness

from .installed import UNSUPPORTED
from .mixed import JOB, NAMESPACE, Federation
from .releases import PREVIOUS, taken_from

pytestmark = pytest.mark.process

# Each round adds 1 to the model, and to a tensor that only the silo's state has. The file `hold` keeps round 3 open.
CLIENT = """
import pathlib, time
import numpy as np
import umbel

HOLD = pathlib.Path(__file__).with_name("hold")

class App(umbel.Client):
    def initial(self, ctx):
        return {"shared": np.zeros(1, np.float32), "own": np.zeros(1, np.float32)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        while ctx.round == 3 and HOLD.exists():
            HOLD.with_name(f"held-{ctx.silo}").touch()
            time.sleep(0.02)
        return umbel.Update({name: array + 1 for name, array in parameters.items()})

    def finished(self, parameters, ctx):
        (ctx.state_dir / "finished").write_text("")

app = App()
"""


def test_a_refused_client_keeps_its_state_and_goes_on_after_its_upgrade(tmp_path: Path) -> None:
    spec = {
        "app": {"client": "client:app"},
        "model": {"localParameters": ["own"]},
        "silos": silo_entries("abc", "d"),
        "rounds": {"total": 4, "updates": 3, "quorum": 3},
        "evaluation": {"everyRounds": 0},
    }
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(job_manifest(JOB, spec, namespace=NAMESPACE)))
    (tmp_path / "client.py").write_text(CLIENT)
    (tmp_path / "hold").touch()
    runtimes = dict.fromkeys(("server", "b", "c"))
    for name, release in (("server", PREVIOUS), ("a", UNSUPPORTED)):
        (tmp_path / release.name).mkdir()
        runtimes[name] = taken_from(release, "runtime", tmp_path / release.name)
    with harness.processes() as processes:
        federation = Federation(processes, tmp_path, tmp_path, runtimes)
        federation.start()
        federation.join()
        harness.wait_for((tmp_path / "held-a").exists, "round 3")
        federation.upgrade("server")
        federation.kill_and_restart_server()
        assert federation.exit_code("a") == 2
        (message,) = [line for line in (tmp_path / "a.log").read_text().splitlines() if "0.11 or newer" in line]
        assert "this client has Umbel 0.10.0, and the server needs 0.11 or newer; upgrade it" in message

        (tmp_path / "hold").unlink()
        federation.upgrade("a")
        federation.restart_ended_silo("a")
        result = federation.result()
    assert {name: array.tolist() for name, array in result.models["a"].items()} == {"shared": [4], "own": [4]}
