"""All YAML goes through one reader, which limits its size and depth."""

import re
from pathlib import Path

import pytest

from umbel.job import JobError
from umbel.manifest import document

ROOT = Path(__file__).parents[3]
PARSING = re.compile(
    r"\byaml\.(\w*load\w*|compose\w*|parse|scan|\w*Loader)\b|from yaml\b.* import |import yaml as|ruamel"
    r"|\b(load|new_client_from)_(kube_)?config\b"  # these functions of the Kubernetes client parse a kubeconfig
)


def test_no_other_module_parses_yaml() -> None:
    sources = [*(ROOT / "runtime/umbel").rglob("*.py"), *(ROOT / "operator/umbel_operator").rglob("*.py")]
    parsing = {path.relative_to(ROOT).as_posix() for path in sources if PARSING.search(path.read_text("utf-8"))}
    assert parsing == {"runtime/umbel/manifest/document.py", "runtime/umbel/manifest/yaml_io.py"}


def nested(levels: int, inner: str = "") -> str:
    return "[" * levels + inner + "]" * levels


def test_64_levels_are_read_and_65_are_not() -> None:
    assert str(document.parse("f", nested(64))) == nested(64)
    with pytest.raises(JobError, match="f: line 1, column 65: is nested too deeply; keep it to 64 levels"):
        document.parse("f", nested(65))


def test_an_alias_is_as_deep_as_its_own_anchor() -> None:
    """The outer list, 33 levels around the alias and its own 30 make 64. The deeper sibling does not count."""
    start = f"[{nested(60)}, &a {nested(30)}, "
    assert len(document.parse("f", start + nested(33, "*a") + "]")) == 3
    with pytest.raises(JobError, match="is nested too deeply"):
        document.parse("f", start + nested(34, "*a") + "]")


def test_an_alias_is_as_large_as_its_text() -> None:
    start = f"[&a {'a' * 100_000}"
    assert len(document.parse("f", start + ", *a" * 9 + "]")) == 10
    with pytest.raises(JobError, match="is larger than 1 MiB with its aliases written out"):
        document.parse("f", start + ", *a" * 10 + "]")


def test_a_thousand_silos_can_share_their_settings() -> None:
    shared = "&shared {resources: {requests: {cpu: 4, memory: 64Gi}, limits: {cpu: 8, nvidia.com/gpu: 1}}}"
    silos = document.parse("f", f"- {shared}\n" + "".join(f"- {{<<: *shared, name: s{n}}}\n" for n in range(1000)))
    assert silos[-1] == silos[0] | {"name": "s999"}
