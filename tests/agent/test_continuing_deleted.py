"""A job continues one that was deleted in the middle of a round, with a real server, agents and clients."""

import signal
from pathlib import Path

import pytest
from agent.centre import DESKTOPS
from agent.silos_with_agents import federation, process_site, until
from safetensors.numpy import load_file
from umbel_cluster.api import Api

pytestmark = [pytest.mark.api, pytest.mark.process]


@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGKILL], ids=lambda number: number.name)
def test_silos_keep_their_private_state(api: Api, tmp_path: Path, stop: signal.Signals) -> None:
    """Each round adds 1 to the shared body and to the private head. The interrupted round must not count."""
    rounds = {"total": 1000, "quorum": 2, "timeoutSeconds": 300}
    spec = {"app": {"client": "troubled:app"}, "model": {"localParameters": ["head.*"]}, "privacy": {"minCohort": 2}}
    with federation(api, tmp_path, DESKTOPS, rounds=rounds, **spec) as job:
        for number, silo in enumerate(DESKTOPS, 1):
            job.add(silo, {"datasets": {f"digits-{number}-of-2": {}}, **process_site()}, "--backend=process")
        for silo in DESKTOPS:
            job.await_condition(silo, "Ready", "Running")
        until(lambda: job.rounds() >= 2, "two rounds", job.server_log)
        job.stop_server(stop)
        last = max(int(path.name.split("-")[1]) for path in (tmp_path / "server/checkpoints").glob("checkpoint-*"))
        before = {path.relative_to(tmp_path / "server"): path.read_bytes() for path in files_in(tmp_path / "server")}

        job.continue_as("more", rounds={**rounds, "total": last + 2})
        until(lambda: all(job.client(silo)["spec"].get("certificate") for silo in DESKTOPS), "certificates")
        for silo, agent in job.agents.items():
            job.await_condition(silo, "Finished", "ModelKept")
            model = load_file(agent.state_dir / f"clients/{job.name(silo)}-{job.uid}/state/model.safetensors")
            assert model["head.rounds"] == [last + 2], silo
            assert model["body.weight"].mean() == pytest.approx(last + 2, rel=1e-3)
        earlier = tmp_path / "earlier"  # the same folder, which `continue_as` has renamed
        assert {path.relative_to(earlier): path.read_bytes() for path in files_in(earlier)} == before


def files_in(folder: Path) -> list[Path]:
    return [path for path in folder.rglob("*") if path.is_file()]
