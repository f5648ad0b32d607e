"""No agent, image or manifest of 0.10.0 allows exact results by accident, and each can still get them on purpose."""

import json
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from analyses import COHORT, cohort, contexts
from manifests import job_manifest, silo_entries

from umbel import analytics
from umbel.client.connection.member import RefusedError
from umbel.client.privacy import privacy_file
from umbel.core.questions.in_process import run_in_process
from umbel.job import parse, resolve
from umbel.privacy.terms import JobTerms
from umbel.programs.answering_member import agreed_context
from umbel.sdk.questions import SilosRefused
from umbel.wire import umbel_pb2 as pb

from .releases import HERE, taken_from

pytestmark = pytest.mark.process

STEPS = [{"describe": {}}]
# Prints what the release makes of each input.
RELEASE = """
import json, sys

from umbel.job import parse, resolve
from umbel.privacy.terms import JobTerms, PrivacyFile
from umbel.programs.answering_member import agreed_context
from umbel.tables.settings import TableSettings
from umbel.wire import umbel_pb2 as pb
from umbel_operator.agent.decisions import terms

def tried(function):
    try:
        return function()
    except Exception:
        return "refused"

given = json.load(sys.stdin)
own = JobTerms.of(resolve(parse(given["manifest"])))
exact, rounded = (terms.read(given[name]).analysis for name in ("exact terms", "default terms"))
site = TableSettings.model_validate({"columns": list(own.analysis["columns"]), "allowTrees": True})
welcome = pb.Welcome.FromString(bytes.fromhex(given["default welcome"]))
print(json.dumps({
    "analysis": own.analysis,
    "table for an exact job": site.for_client(exact),
    "refuses a default job": site.refusal(rounded),
    "consent": tried(lambda: bool(TableSettings.model_validate({"allowExactResults": False}))),
    "default job by hand": tried(lambda: agreed_context(PrivacyFile(own), welcome)),
    "seed": terms.read(given["terms without a seed"]).seed,
}))
"""


def manifest(**settings: Any) -> dict[str, Any]:
    analysis = {"columns": COHORT, "steps": STEPS, **settings}
    return job_manifest("study", {"analysis": analysis, "silos": silo_entries("abc", "d")})


def terms_of(document: dict[str, Any]) -> JobTerms:
    return JobTerms.of(resolve(parse(document)))


def welcome(analysis: Any) -> pb.Welcome:
    program = pb.Program(analysis_json=json.dumps(analysis), silos=3, min_cohort=3, min_examples=11)
    return pb.Welcome(protocol_version=1, config_json="{}", program=program)


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    folder = tmp_path_factory.mktemp("release")
    path = os.pathsep.join(str(taken_from(HERE / "547be614", part, folder)) for part in ("runtime", "operator"))
    training = job_manifest("study", {"app": {"client": "a:b"}, "seed": None, "silos": silo_entries("abc", "d")})
    given = {
        "manifest": manifest(),
        "exact terms": terms_of(manifest(results="Exact")).text,
        "default terms": terms_of(manifest()).text,
        "default welcome": welcome(terms_of(manifest()).analysis).SerializeToString().hex(),
        "terms without a seed": terms_of(training).text,
    }
    command = [sys.executable, "-c", RELEASE]
    printed = subprocess.check_output(command, input=json.dumps(given).encode(), env=os.environ | {"PYTHONPATH": path})
    return dict(json.loads(printed))


def test_the_table_from_its_agent_is_no_consent(released: dict[str, Any], tmp_path: Path) -> None:
    analysis = terms_of(manifest(results="Exact")).analysis
    first, *others = (replace(silo, analysis=analysis) for silo in contexts(tmp_path, cohort(), COHORT, STEPS))
    first = replace(first, table=released["table for an exact job"])
    with pytest.raises(SilosRefused, match="RulesNotAllowed"):
        run_in_process(analytics.program, analytics.app, [first, *others])


def test_its_agent_and_image_do_not_ignore_the_new_setting(released: dict[str, Any]) -> None:
    assert released["consent"] == "refused"


def test_it_never_takes_a_default_analysis_for_an_exact_one(released: dict[str, Any]) -> None:
    assert "allowRoundedResults" in released["refuses a default job"]
    assert released["default job by hand"] == "refused"


def test_its_agent_reads_terms_without_a_seed(released: dict[str, Any]) -> None:
    assert released["seed"] == -1


def test_a_client_joins_its_analysis_only_if_the_manifest_says_exact(released: dict[str, Any], tmp_path: Path) -> None:
    file = tmp_path / "job.yaml"
    file.write_text(json.dumps(manifest()))
    with pytest.raises(RefusedError, match="results: Exact"):
        agreed_context(privacy_file.read(file), welcome(released["analysis"]))
    file.write_text(json.dumps(manifest(results="Exact")))
    assert agreed_context(privacy_file.read(file), welcome(released["analysis"]))["analysis"] == released["analysis"]
