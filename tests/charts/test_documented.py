"""`docs/train/kubernetes.md` tried on one machine, word for word."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from clusters import borrowed
from docs.text import FENCE, root_commands
from umbel_cluster.cluster import Cluster

from .conftest import ROOT
from .terminal import Terminal

pytestmark = pytest.mark.cluster

SECTION = re.compile(r"^## Try it on one machine$(.*?)^## ", re.MULTILINE | re.DOTALL)
SILOS = ("1", "2", "3", "4")


def plain(command: str) -> str:
    return re.sub(r"\s+#\s.*$", "", command).strip()


@pytest.fixture
def terminal(cluster_a: Cluster, tmp_path: Path) -> Iterator[Terminal]:
    """`make cluster` finds this cluster running. `test_nothing_is_left` lets it start a new one."""
    with borrowed(cluster_a):
        yield Terminal(tmp_path, cluster_a.name)


def test_the_pages_commands_train_to_a_model(terminal: Terminal, tmp_path: Path) -> None:
    section = SECTION.search((ROOT / "docs/train/kubernetes.md").read_text())
    assert section is not None
    started, invited, applied = (root_commands(block[2]) for block in FENCE.finditer(section[1]))
    for command in started:
        terminal.run(command)
    assert invited[0] == "n=1"
    for terminal.environment["n"] in SILOS:
        for command in invited[1:]:
            terminal.run(command)
    said = {plain(command): terminal.run(command) for command in applied}
    assert re.search(r"^NAME +STATE +ROUND +SILOS +AGE$", said["kubectl get fj"], re.MULTILINE)
    assert "kubectl get fc -A" in said  # there may have been none yet
    assert len(re.findall(r"^umbel-silo-silo-\d ", terminal.run("kubectl get fc -A"), re.MULTILINE)) == len(SILOS)
    assert (tmp_path / "model.safetensors").stat().st_size > 1000
