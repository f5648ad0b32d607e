"""An earlier job's image may have an older version of Umbel, whose server refuses fields that it does not know."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from umbel.job import parse, resolve
from umbel.manifest.migration import migrate
from umbel.manifest.strategies import BUILT_IN
from umbel_operator.hub.manifests.common import resolved_manifest

from .releases import DEFAULTS, each


def paths(value: Any, at: str = "") -> Iterator[str]:
    """Yields the path of every field, like ``spec.silos[].name``."""
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from paths(inner, f"{at}.{name}" if at else name)
    elif isinstance(value, list) and value and isinstance(value[0], dict):
        for inner in value:
            yield from paths(inner, f"{at}[]")
    if not isinstance(value, dict) or not value:
        yield at


@each()
@pytest.mark.parametrize("strategy", BUILT_IN)
def test_an_earlier_job_has_only_fields_that_the_release_knows(release: Path, strategy: str) -> None:
    """``server-fields.txt`` has the fields that the operator of that release gave to its servers."""
    known = (release / "server-fields.txt").read_text().splitlines()
    given = {"clientLearningRate": 1} if strategy == "q-FedAvg" else {}
    spec = {
        "app": {"image": "i", "client": "a:b"},
        "strategy": {"name": strategy, "parameters": given},
        "silos": [{"name": name, "dataset": "d"} for name in "abc"],
    }
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}, "spec": spec}
    for path in paths(json.loads(resolved_manifest(resolve(migrate(parse(job), DEFAULTS[release.name]))))):
        told = f"{strategy} {path}" if "parameters" in path else path
        assert any(field == told or field.startswith(f"{told}[]") for field in known), f"{told} is new"
