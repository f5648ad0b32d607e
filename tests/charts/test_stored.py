"""`as_stored` against what real kubectl sends and real Helm reads, for seeded random YAML."""

import json
import random
from pathlib import Path
from typing import Any

import pytest
import yaml
from umbel_cluster import charts

from umbel.manifest import document
from umbel.manifest.stored import WORDS, as_stored, changes
from umbel.manifest.yaml_io import Dumper

from .kubectl_requests import HEAD, sent_by_kubectl

pytestmark = pytest.mark.system

KEYS = ("b", "B", "a10", "a9", "é", "z", "_", "'n'", "'on'", "12", "y")
SPECIAL = ("1.0", "1e3", "010", "08", "0X1F", "._5", "1e999", "1e19", "-0.0", "10:30", "yEs", "1.2.3", "'Y'", "!!str n")


def scalars(seed: int, count: int) -> list[str]:
    """Texts that nearly are numbers, since readers disagree there."""
    draw = random.Random(seed)
    drawn = ("".join(draw.choices("0001189._-+eExXoOb", k=draw.randint(1, 6))) for _ in range(count))
    return [
        *filter(None, WORDS),
        *SPECIAL,
        *(text for text in drawn if text != "-" and "0b-" not in text and "0b+" not in text),
    ]


def value(draw: random.Random, texts: list[str], depth: int) -> str:
    if depth == 0:
        return draw.choice(texts)
    inner = [value(draw, texts, draw.randrange(depth)) for _ in range(draw.randint(0, 5))]
    if draw.random() < 0.3:
        return f"[{', '.join(inner)}]"
    return "{" + ", ".join(f"{key}: {one}" for key, one in zip(draw.sample(KEYS, len(inner)), inner, strict=True)) + "}"


def merging(draw: random.Random, depth: int) -> str:
    """A mapping with `<<` at any place among its keys."""
    entries = [f"{key}: {draw.randrange(100)}" for key in draw.sample(("a", "b", "rate", "depth"), draw.randint(0, 3))]
    if depth:
        first, second = (merging(draw, draw.randrange(depth)) for _ in range(2))
        entries.insert(draw.randint(0, len(entries)), "<<: " + draw.choice([first, f"[{first}, {second}]"]))
    return "{" + ", ".join(entries) + "}"


def read_by_helm(path: Path) -> Any:
    chart = path.with_name("chart")
    (chart / "templates").mkdir(parents=True)
    (chart / "Chart.yaml").write_text("apiVersion: v2\nname: echo\nversion: 1.0.0\n")
    (chart / "templates/echo.yaml").write_text("kind: Echo\ntext: {{ toJson .Values.spec | quote }}\n")
    (echo,) = charts.rendered(chart, f"--values={path}")
    return json.loads(echo["text"])


def comparable(stored: Any) -> list[str]:
    """Each entry as JSON, which shows order and types. Beyond 64 bits the API server has floats."""
    entries = json.loads(
        json.dumps(stored), parse_int=lambda text: int(text) if abs(int(text)) < 2**63 else float(text)
    )
    return [json.dumps(entry) for entry in entries]


def test_it_is_what_kubectl_and_helm_make_of_a_file(tmp_path: Path) -> None:
    texts, draw = scalars(seed=1, count=3000), random.Random(2)
    entries = [*texts, *(value(draw, texts, 3) for _ in range(200)), *(merging(draw, 3) for _ in range(50))]
    path = tmp_path / "job.yaml"
    path.write_text(HEAD + "spec:\n" + "".join(f"- [{entry}]\n" for entry in entries), "utf-8")
    ours = list(zip(entries, comparable(as_stored(path)["spec"]), strict=True))
    for read in (sent_by_kubectl, read_by_helm):
        assert [(*one, real) for one, real in zip(ours, comparable(read(path)), strict=True) if one[1] != real] == []


def test_text_that_umbel_writes_stays_text(tmp_path: Path) -> None:
    texts, path = scalars(seed=3, count=3000), tmp_path / "job.yaml"
    path.write_text(HEAD + yaml.dump({"spec": texts}, Dumper=Dumper))
    assert [(text, sent) for text, sent in zip(texts, sent_by_kubectl(path), strict=True) if text != sent] == []
    assert document.read(path, "")["spec"] == texts
    assert changes(path) == []
