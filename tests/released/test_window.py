"""Today's server refuses the client of 0.9.0. `e2e/test_upgrade.py` has that release's agent and server."""

from pathlib import Path

import pytest
import yaml
from manifests import job_manifest, silo_entries
from process import harness

from .installed import CLIENT, UNSUPPORTED
from .mixed import JOB, NAMESPACE, Federation
from .releases import taken_from

pytestmark = pytest.mark.process


def test_a_client_of_an_unsupported_release_exits_with_one_message(tmp_path: Path) -> None:
    spec = {"app": {"client": "client:app"}, "silos": silo_entries(["a", "b", "c"], "d"), "rounds": {"total": 2}}
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(job_manifest(JOB, spec, namespace=NAMESPACE)))
    (tmp_path / "client.py").write_text(CLIENT)
    runtimes = {"server": None, "a": taken_from(UNSUPPORTED, "runtime", tmp_path)}
    with harness.processes() as processes:
        federation = Federation(processes, tmp_path, tmp_path, runtimes)
        federation.start()
        federation.join()
        assert federation.exit_code("a") == 2
    (message,) = [line for line in (tmp_path / "a.log").read_text().splitlines() if "0.9.0" in line]
    assert "this client has Umbel 0.9.0, and the server needs 0.10 or newer; upgrade it" in message
