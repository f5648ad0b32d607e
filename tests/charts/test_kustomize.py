"""kustomize itself, as kubectl has it, builds what the charts render. Flux and Argo CD read it in the same way."""

import subprocess
from pathlib import Path

import pytest
import yaml
from umbel_cluster import charts
from umbel_cluster.tools import kubernetes

from .sample_values import EVERYTHING

pytestmark = pytest.mark.api  # kubectl


@pytest.mark.parametrize("chart", EVERYTHING, ids=lambda chart: chart.name)
def test_every_object_is_built(chart: Path, tmp_path: Path) -> None:
    text = charts.helm("template", "umbel", chart, "--namespace=umbel-system", *EVERYTHING[chart])
    (tmp_path / "chart.yaml").write_text(text)
    (tmp_path / "kustomization.yaml").write_text("resources: [chart.yaml]\nnamespace: umbel-system\n")
    built = subprocess.run([kubernetes("kubectl"), "kustomize", tmp_path], capture_output=True, text=True)
    assert built.returncode == 0, built.stderr
    found, rendered = ([obj for obj in yaml.safe_load_all(made) if obj] for made in (built.stdout, text))
    assert len(found) == len(rendered) > 10
