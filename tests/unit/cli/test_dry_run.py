"""The dry run's text: a manifest with its defaults marked, and honest numbers."""

from pathlib import Path

import numpy as np
import pytest
import yaml
from safetensors.numpy import save_file

from umbel.cli import dry_run
from umbel.manifest.read import document
from umbel.report import units
from umbel.runner.planning import estimate

GIVEN = {"metadata": {"name": "ct"}, "spec": {"seed": 7, "silos": [{"name": "a", "dataset": "x"}]}}
RESOLVED = {
    "metadata": {"name": "ct", "namespace": "default"},
    "spec": {
        "seed": 7,
        "metrics": [],
        "output": {"uri": ""},
        "rounds": {"total": 50},
        "silos": [{"name": "a", "dataset": "x", "resources": {}}],
        "tags": ["yes", "1"],
    },
}
NESTED: dict[str, object] = {
    "rounds": {"total": 5, "overSelection": None, "stopWhen": {"metric": None, "names": [], "plateau": {}}},
    "image": None,
}


def test_the_plan_is_yaml_that_says_the_same() -> None:
    assert yaml.safe_load("\n".join(dry_run.annotate(RESOLVED, GIVEN))) == RESOLVED


def test_settings_stand_there_as_they_were_written() -> None:
    settings = {"config": {"a": {"b": {}, "c": []}, "d": [[1, 2], {"e": []}], "f": {}}}
    assert yaml.safe_load("\n".join(dry_run.annotate(settings, settings))) == settings


@pytest.mark.parametrize("text", ["1e-3", "1e6", "10:30", "0o17", "on", "2026-01-01", "1_000", "null", "a: b", "ü", ""])
def test_a_string_stays_a_string(tmp_path: Path, text: str) -> None:
    """This matters when the plan is saved and run, or read by another YAML parser."""
    (tmp_path / "job.yaml").write_text("\n".join(dry_run.annotate({"x": text, "y": 1e-5}, {})), "utf-8")
    assert document(tmp_path / "job.yaml") == {"x": text, "y": 1e-5}
    assert yaml.safe_load((tmp_path / "job.yaml").read_text("utf-8"))["x"] == text


def test_every_default_is_marked_and_nothing_else() -> None:
    lines = list(dry_run.annotate(RESOLVED, GIVEN))
    marked = [line.split("#")[0].strip() for line in lines if line.endswith("# default")]
    assert marked == ["namespace: default", "metrics: []", "uri: ''", "total: 50", "resources: {}", "- 'yes'", "- '1'"]


def test_what_is_not_set_is_a_comment() -> None:
    lines = list(dry_run.annotate(NESTED, {}))
    assert lines == [
        "rounds:",
        "  total: 5  # default",
        "  # overSelection: from the return rate",
        "  stopWhen: {}  # default",
        "# image: not set",
    ]
    assert yaml.safe_load("\n".join(lines)) == {"rounds": {"total": 5, "stopWhen": {}}}


def test_list_items_are_matched_by_name() -> None:
    resolved = [{"name": "loss", "min": 0}, {"name": "accuracy", "min": 0}]
    lines = list(dry_run.annotate(resolved, [{"name": "accuracy", "min": 0}]))
    assert [line for line in lines if "default" in line] == ["- name: loss  # default", "  min: 0  # default"]


def test_a_value_given_as_zero_or_false_is_no_default() -> None:
    assert list(dry_run.annotate({"a": 0, "b": False}, {"a": 0, "b": False})) == ["a: 0", "b: false"]


def test_sizes_come_from_the_models_header(tmp_path: Path) -> None:
    file = tmp_path / "initial.safetensors"
    arrays: dict[str, np.ndarray] = {
        "w": np.zeros((64, 10), np.float32),
        "b": np.zeros(10, np.float64),
        "n": np.zeros(3, np.int32),
    }
    save_file(arrays, file)
    layout = estimate.measure(file).layout
    assert layout.nbytes == 64 * 10 * 4 + 10 * 8 + 3 * 4
    assert layout.update_layout().nbytes == 64 * 10 * 4 + 10 * 8 + 3 * 8


@pytest.mark.parametrize(
    ("count", "text"), [(0, "0 B"), (999, "999 B"), (2600, "2.6 kB"), (26_000_000, "26 MB"), (5e15, "5e+03 TB")]
)
def test_bytes(count: float, text: str) -> None:
    assert units.in_bytes(count) == text


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(0.0123, "0.012 s"), (60, "60 s"), (600, "10 min"), (7200, "2 h"), (604800, "7 d"), (90000, "25 h")],
)
def test_seconds(seconds: float, text: str) -> None:
    assert units.in_seconds(seconds) == text
