"""The manual's sweep from Python, under one approved series. The API server, the operator and the agents are real.

There is no node, so the commands that read a model volume run in its folder instead of a pod.
"""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from docs.text import ROOT, blocks
from export.exported import evaluate_without_umbel
from umbel_cluster.api import Api

import umbel
from umbel_operator.kube import volume_reader

from . import datasets
from .approving import ApprovingHub, approving_hub
from .backend import CODE
from .server_pods import DEFAULT, read_volume_folder
from .table import IMAGE, SILOS

pytestmark = [pytest.mark.api, pytest.mark.process]

PAGE = ROOT / "docs/train/compare.md"
RATES = (0.1, 0.3)


@pytest.fixture
def hub(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ApprovingHub]:
    monkeypatch.setattr(volume_reader, "output", partial(read_volume_folder, tmp_path / "servers"))
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "author"))
    monkeypatch.chdir(tmp_path)
    with approving_hub(tmp_path, SILOS, "line_client:app") as running:
        datasets.write(running.data, SILOS)
        yield running


def warning_events(api: Api) -> list[str]:
    events = api.client.listed(f"{DEFAULT}/events")
    of_jobs = (event for event in events if event["involvedObject"]["kind"] == "FederatedJob")
    return [f"{event['reason']}: {event['message']}" for event in of_jobs if event["type"] == "Warning"]


def test_a_sweep_gives_the_models_of_local_runs_and_no_warning(
    hub: ApprovingHub, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (example,) = [block.text for block in blocks("python") if block.page == PAGE]
    names: dict[str, Any] = {}
    exec(example.replace("client:app", "line_client:app"), names)
    with ThreadPoolExecutor(1) as administrators:
        approved = administrators.submit(hub.approve, "sweep-0", "--jobs=2")
        names["sweep"](IMAGE, SILOS, RATES)
        approved.result()
    assert "sweep-1 [####################] Complete, 3/3 rounds" in capsys.readouterr().out

    job = umbel.attach("sweep-1")
    run = job.wait(out=tmp_path / "again", quiet=True)
    monkeypatch.chdir(CODE)
    same_job = umbel.Job("line_client:app", silos=SILOS, rounds=3, config={"rate": RATES[1]})
    local = umbel.simulate(same_job, data={silo: hub.data / silo for silo in SILOS}, out=tmp_path / "local", quiet=True)
    assert isinstance(run, umbel.Run)
    assert (run.outcome, run.warnings) == ("Complete", [])
    assert run.model["line"].tolist() == local.model["line"].tolist()
    assert [row["loss"] for row in run.history] == [float(f"{row['loss']:.3g}") for row in local.history]
    assert "sweep-1" in run.report.read_text()
    assert run._repr_html_()
    served = run.export(tmp_path / "served")
    assert evaluate_without_umbel(served, "parameters['line'].tolist()") == local.model["line"].tolist()
    assert f"| loss | {run.history[-1]['loss']:.6g} |" in (served / "README.md").read_text()

    job.delete()
    umbel.attach("sweep-0").delete()
    assert warning_events(hub.api) == []
