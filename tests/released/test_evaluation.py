"""An evaluation job of an earlier release keeps its approvals and its results."""

import csv
import json
import shutil
from pathlib import Path

import pytest
import yaml
from commands import umbel
from unit.operator.hub.world import World

from umbel_operator.agent.values import federatedclient
from umbel_operator.agent.values.answers import approval_state, read_answers
from umbel_operator.agent.values.request import read_requests, request_of

from .releases import files, kept, unpacked


@files("approvals/*/answers.json")
def test_an_approval_covers_the_request_of_todays_hub(file: Path) -> None:
    """The folder has each silo's request and answer, as the release stored them for the manifest of the same name."""
    manifest = file.parents[2] / f"manifests/{file.parent.name}.yaml"
    world = World(**yaml.safe_load(manifest.read_text())["spec"])
    world.settle()
    requests = [request_of(federatedclient.read(client)) for client in world.clients.values()]
    stored = read_requests(file.with_name("requests.json").read_text())
    assert {request.name: request.terms for request in requests} == {name: old.terms for name, old in stored.items()}
    answers = read_answers(file.read_text())
    assert {approval_state(request, answers) for request in requests} == {"Approved"}


@pytest.mark.process
@files("evaluation/record.json")
def test_the_record_has_all_that_the_release_published(file: Path, tmp_path: Path) -> None:
    """``record.json`` is the line of the release's history, without times and byte counts."""
    shutil.copy(file.with_name("client.py"), tmp_path)
    job = shutil.copy(file.parents[1] / "manifests/evaluation.yaml", tmp_path)
    umbel("run", job, "--out", tmp_path / "run")

    def parse(text: str) -> dict:
        return json.loads(text, parse_float=lambda number: round(float(number), 9))

    record = parse((tmp_path / "run/server/state/history.jsonl").read_text())
    released = parse(file.read_text())
    values = released["external"]["metrics"]
    values |= {name: round(value, 3) for name, value in values.items()}  # more digits could reveal patients' outcomes
    assert kept(released, record), record


@files("finished-evaluation.tar.gz")
def test_a_stored_evaluation_exports_the_estimates_of_its_release(file: Path, tmp_path: Path) -> None:
    """The run has only pooled results. They are from the four clinics of the UCI Heart Disease data (Janosi,
    Steinbrunn, Pfisterer and Detrano, CC BY 4.0)."""
    umbel("report", unpacked(file, tmp_path), "--export", tmp_path / "exported")

    def read_rows(folder: str) -> list[dict[str, str]]:
        return list(csv.DictReader((tmp_path / folder / "estimates.csv").read_text("utf-8-sig").splitlines()))

    expected = read_rows("expected")
    for row in expected:
        if (row["metric"], row["statistic"]) == ("auc", "value"):  # more digits could reveal a small group's outcomes
            row["value"] = f"{float(row['value']):.3f}"
    assert read_rows("exported") == expected
