"""A script with a gradient scaler, a scheduler and no `keep` survives a killed client on a hub with real agents."""

import contextlib
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from script import plain_fedavg

import umbel

from . import datasets, server_pods
from .hub_with_agents import HubWithAgents, hub_without_silos
from .table import IMAGE, POLICY

pytestmark = [pytest.mark.api, pytest.mark.process, pytest.mark.frameworks]

SILOS = ("east", "west")
SCRIPT = "mixed_precision.py"


@pytest.fixture
def hub(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> Iterator[HubWithAgents]:
    code = shutil.copytree(plain_fedavg.SCRIPTS, tmp_path / "code")
    plain_fedavg.write_rows(code / "sample", plain_fedavg.SAMPLE)
    monkeypatch.setattr(server_pods, "CODE", code)
    backend = {"process": {"python": sys.executable, "appPath": [str(code)]}}
    with hub_without_silos(tmp_path_factory) as hub, contextlib.ExitStack() as stack:
        hub.silos = SILOS
        for silo, rows in zip(SILOS, plain_fedavg.ROWS, strict=True):
            stack.enter_context(hub.agent(silo, backend, POLICY | {"scripts": [f"{SCRIPT} {{data}}"]}))
            plain_fedavg.write_rows(hub.data / silo, rows)
        hub.await_silos()
        yield hub


def test_a_killed_client_resumes_its_optimizer_scheduler_and_scaler(hub: HubWithAgents) -> None:
    privacy = {"minCohort": 2, "minExamples": 1}
    job = umbel.Job(script=SCRIPT, image=IMAGE, args=["{data}"], sample="sample", silos=list(SILOS), privacy=privacy)
    marker = hub.data / "west/..kill-2"
    with datasets.gate(marker) as is_reached:
        hub.apply(yaml.safe_load(job.yaml()))
        hub.until(lambda: is_reached() or hub.true_condition("Failed"), "the third epoch")
        assert is_reached(), hub.story()
        hub.kill_client("west")
        marker.unlink()
    ending = hub.ending()
    assert (ending.outcome, ending.warnings) == ("Complete", []), hub.story()
    expected = plain_fedavg.expect_mixed_precision()[-1]
    plain_fedavg.check_model(ending.result, expected, plain_fedavg.HALF_PRECISION)
    metrics = {metric["name"]: metric["value"] for metric in hub.job()["status"]["metrics"]}
    assert float(metrics["loss"]) == plain_fedavg.published(expected.loss)
