"""The cluster of CONTRIBUTING.md, and the hub and the silo that it installs there, word for word."""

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


@pytest.fixture
def terminal(cluster_a: Cluster, tmp_path: Path) -> Iterator[Terminal]:
    """`make cluster` finds this cluster running. `test_nothing_is_left` lets it start a new one."""
    with borrowed(cluster_a):
        yield Terminal(tmp_path, cluster_a.name)


def test_the_commands_install_a_hub_and_a_silo(terminal: Terminal) -> None:
    section = (ROOT / "CONTRIBUTING.md").read_text("utf-8").partition("### Start a development cluster")[2]
    block, example, *_ = (found[2] for found in FENCE.finditer(section))
    for command in root_commands(block):
        terminal.run(command)
    assert "silo.umbel.dev/trial condition met" in terminal.run(re.sub(r"(?m)^\$ ", "", example))
    assert "1/1" in terminal.run("kubectl get deployment umbel-operator -n umbel-system")
