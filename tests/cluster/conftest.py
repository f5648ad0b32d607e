"""Tests on real Kubernetes nodes: a hub's cluster with two silos in it, and a second cluster with two more."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from umbel_cluster import images
from umbel_cluster.cluster import Cluster

from .registry import Registry
from .release import published
from .two_clusters import ROOT, TROUBLED, Federation


@pytest.fixture(scope="session")
def federation(
    cluster_a: Cluster, cluster_b: Cluster, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Federation]:
    with federated(cluster_a, cluster_b, tmp_path_factory.mktemp("federation")) as made:
        yield made


@contextmanager
def federated(hub: Cluster, other: Cluster, folder: Path) -> Iterator[Federation]:
    image = images.example(ROOT / "examples/digits")
    for each in (hub, other):
        each.import_image(image)
    made = Federation(hub, other, folder)
    try:
        made.start()
        yield made
    finally:
        made.stop()


@pytest.fixture(scope="session")
def troubled(cluster_a: Cluster, cluster_b: Cluster) -> str:
    """The image of a client that can be told to misbehave."""
    archive = images.example(TROUBLED)
    for each in (cluster_a, cluster_b):
        each.import_image(archive)
    return images.reference(TROUBLED)


@pytest.fixture(scope="session")
def released(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    """A registry with the output of one `make release`."""
    with published(tmp_path_factory.mktemp("release")) as registry:
        yield registry
