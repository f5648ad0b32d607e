"""Checks the code against `field_table`, so that a new field cannot be forgotten in one of the places that need it."""

import copy
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from api.specs import FIELDS, PARTS
from manifests import job_manifest, silo_entries
from unit.manifest.field_table import ASKED, ROWS, SILOS

from umbel import algorithms
from umbel.common.contracts import protocol_features
from umbel.job import FederatedJob, parse, resolve
from umbel.manifest.changes import changed_since, state_settings
from umbel.manifest.fields.config import Settings
from umbel.privacy.terms import JobTerms, needs_terms
from umbel.secure_aggregation import scaling_rule
from umbel.server.handlers.training_session import TrainingSession
from umbel.server.members.sessions import Sessions
from umbel.server.telemetry.traffic import Traffic
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb

ENTRIES = {"silos": "Silo", "metrics": "Metric"}  # the lists whose entries' fields have rows
ALL_FEATURES = {value for name, value in vars(protocol_features).items() if name.isupper()}
LAYOUT = Layout.of({"w": np.zeros(1, np.float32)})


def job_with(*settings: Mapping[str, Any]) -> FederatedJob:
    spec = {"app": {"image": "image", "client": "client:app"}, "silos": silo_entries(SILOS, "rows")}
    for path, value in (item for mapping in settings for item in mapping.items()):
        *parents, name = path.split(".")
        part: Any = spec
        for parent in parents:
            part = part[parent[:-2]][0] if parent.endswith("[]") else part.setdefault(parent, {})
        part[name] = copy.deepcopy(value)
    return resolve(parse(job_manifest("study", without_none(spec))))


def without_none(part: Any) -> Any:
    """Also leaves out a mapping that had nothing else."""
    if isinstance(part, list):
        return [without_none(entry) for entry in part]
    if not isinstance(part, dict) or not part:
        return part
    kept = {name: value for name, inner in part.items() if (value := without_none(inner)) is not None}
    return kept or None


def required_features(job: FederatedJob) -> set[str]:
    """Returns each feature without which the job's server refuses a client that has all others."""
    if job.spec.app.program:
        return set()  # its session is another one, and the same for every program
    strategy = algorithms.strategy_of(job)
    driver: Any = SimpleNamespace(engine=None, strategy=strategy)
    parts: Any = {"settings": Settings({}), "sessions": Sessions(), "traffic": Traffic(), "layouts": (LAYOUT, LAYOUT)}
    session = TrainingSession(SILOS[0], job=job, uid="uid", driver=driver, **parts)
    rule = scaling_rule.name_rule(JobTerms.of(job))
    known = ALL_FEATURES - {protocol_features.SCALING_PREFIX}
    return {feature for feature in known if session._check_hello(pb.Hello(features=[rule, *known - {feature}]))}


def test_every_field_has_a_row() -> None:
    paths = {".".join(path) for path, node in FIELDS.items() if "properties" not in node} - ENTRIES.keys()
    paths |= {f"{name}[].{field}" for name, entry in ENTRIES.items() for field in PARTS[entry]["properties"]}
    assert paths == ROWS.keys()


@pytest.mark.parametrize("path", ROWS)
def test_the_code_agrees_with_the_row(path: str) -> None:
    row = ROWS[path]
    old = job_with(row.beside, {path: row.old})
    new = job_with(row.beside, row.along, {path: row.new})
    assert old != new
    found = {
        "state": bool(changed_since(state_settings(old), new)),
        "in the terms": JobTerms.for_agents(old).text != JobTerms.for_agents(new).text,
        "asks for terms": needs_terms(new) and not needs_terms(old),
        "client": required_features(new) - required_features(old),
    }
    assert found == {
        "state": row.state,
        "in the terms": bool(row.terms),
        "asks for terms": row.terms == ASKED,
        "client": row.client,
    }
