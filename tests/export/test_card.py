"""What a model's card says about privacy, from the job's manifest and history."""

import json
from pathlib import Path
from typing import Any

import pytest
from manifests import job_manifest, silo_entries

from umbel.export.card import write_card
from umbel.export.messages import SavedModel
from umbel.export.source import Source
from umbel.job import parse, resolve
from umbel.provenance.origin import HUB, SIMULATION, start_origin
from umbel.provenance.record import build_record, parse_history
from umbel.sdk.data_names import DataNames

NOISE = {"differentialPrivacy": {"unit": "Member", "epsilon": 8, "delta": 1e-5, "clip": 1}}
SPENT = "The job has spent ε = 2.5 at δ = 1e-05, with the unit `Member`."


@pytest.mark.parametrize(
    ("made_by", "privacy", "said"),
    [
        (HUB, NOISE, SPENT),
        (SIMULATION, NOISE, f"{SPENT} This is no guarantee, since a simulation's noise is not secret."),
        (HUB, {}, "The job had no differential privacy, so the weights may reveal something of the training data."),
    ],
)
def test_the_card_has_what_the_whole_job_has_spent(
    tmp_path: Path, made_by: str, privacy: dict[str, Any], said: str
) -> None:
    spec = {"app": {"client": "client:app"}, "silos": silo_entries(["east", "north", "west"], "d"), "privacy": privacy}
    job = resolve(parse(job_manifest("study", spec)))
    committed = {"attempt": 1, "outcome": "Committed", "invited": 3, "full": 3, "partial": 0}
    history = [json.dumps(committed | {"round": round, "epsilon": spent}) for round, spent in ((1, 1.5), (2, 2.5))]
    record = build_record(
        start_origin(tmp_path, job, "uid", made_by, has_rounds=False), parse_history(history, 1), 1, {}
    )
    source = Source(job, tmp_path / "model.safetensors", record, tmp_path, 0, "", DataNames(), None, "")
    write_card(tmp_path, source, SavedModel("the weights", [], ["numpy"]))
    assert (tmp_path / "README.md").read_text("utf-8").partition("## Privacy")[2].strip() == said
