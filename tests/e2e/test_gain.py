"""Five silos share their trials, and train together under secure aggregation. The hub and the agents are real."""

import contextlib
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from api.operator_process import Operator, install
from commands import umbel
from umbel_cluster import charts
from umbel_cluster.api import serving

from umbel.report.gains import describe_gains
from umbel_operator.cli.results import job_report

from . import study
from .backend import CODE
from .hub_with_agents import HubWithAgents
from .server_pods import running_servers
from .table import POLICY

pytestmark = [pytest.mark.api, pytest.mark.process]


@pytest.fixture
def hub(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[HubWithAgents]:
    with serving(tmp_path_factory.mktemp("api")) as api, contextlib.ExitStack() as stack:
        install(api, [])
        for role in charts.rendered(charts.HUB, "--show-only=templates/user-roles.yaml"):
            api.kubectl("create", "--filename=-", input=json.dumps(role))
        operator = Operator(api.kubeconfig_for("umbel-system", "umbel-operator"), tmp_path)
        stack.callback(operator.kill)
        operator.start()
        hub = HubWithAgents(api, tmp_path, stack.enter_context(running_servers(api, tmp_path / "servers")))
        hub.silos = study.SILOS
        for silo in hub.silos:
            policy = POLICY | {"scripts": ["risk.py {data}"], "approval": "Manual" if silo == "east" else "Auto"}
            stack.enter_context(
                hub.agent(silo, {"process": {"python": sys.executable, "appPath": [str(CODE)]}}, policy)
            )
            study.write_rows(hub.data / silo, study.make_rows(silo))
        hub.await_silos()
        yield hub


def test_the_report_has_the_paired_interval_of_the_silos_own_tables(
    hub: HubWithAgents, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def ask(silo: str, *words: Any) -> str:
        return umbel("agent", *words, f"--site={tmp_path}/{silo}/site.yaml", f"--state-dir={tmp_path}/{silo}/state")

    manifest = study.make_manifest(
        "script", privacy={"secureAggregation": "Quorum"}, results={"compareWith": ["Alone", "BestAlone"]}
    )
    manifest["spec"]["rounds"]["quorum"] = 5
    hub.prepare(manifest)
    (tmp_path / "job.yaml").write_text(json.dumps(manifest))
    for silo in hub.silos:
        ask(silo, "try", tmp_path / "job.yaml", "--train", "--share", "--yes")
    hub.apply(manifest)
    hub.until(lambda: "fits, if its client finds the same data" in ask("east", "pending"), "the request")
    ask("east", "approve", "study")
    ending = hub.ending()
    assert (ending.outcome, ending.warnings) == ("Complete", [])

    pairs = []
    for silo in hub.silos:
        titles, *_, last = map(str.split, ask(silo, "metrics", "study").splitlines())
        column = titles.index("auc")
        pairs.append((float(last[column]), float(last[titles.index("alone", column)])))
    status = hub.job()["status"]
    federated, alone = zip(*pairs, strict=True)
    # A table has four digits.
    assert study.expect_gain("Alone", "auc", federated, alone, 2e-4, blurred=True) in status["gains"]
    assert study.expect_loss_gain("Alone", blurred=True) in status["gains"]
    assert study.expect_loss_gain("BestAlone", blurred=True) in status["gains"]
    sentence = next(line for line in describe_gains(status["gains"]) if line.startswith("AUC"))
    assert " better than training alone in its last round (95 % interval " in sentence
    assert sentence in " ".join(hub.as_author("status", "study").split())

    # There is no node for the pod that reads the model's volume, so its folder is read in that pod's place.
    volume = tmp_path / "servers" / status["model"]["volume"]
    hub.until(lambda: json.loads((volume / "job/origin.json").read_text())["outcome"], "the record")

    async def read_files(*words: object) -> bytes:
        return b"".join(file.read_bytes() for file in volume.glob(str(words[-1])))

    monkeypatch.setattr(job_report, "read_files", read_files)
    hub.as_author("model", "report", "study", "-o", tmp_path / "report.html", "--export", tmp_path / "paper")
    assert sentence in (tmp_path / "report.html").read_text()
    assert sentence in (tmp_path / "paper/notes.txt").read_text()

    at_hub = b"".join(file.read_bytes() for file in (tmp_path / "servers").rglob("*") if file.is_file())
    for silo in hub.silos:
        assert str(study.measure_loss(study.train([silo]), silo))[:10].encode() not in at_hub
