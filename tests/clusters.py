"""The one pair of clusters that all tests on real nodes share.

Each cluster starts when the first test needs it, and is removed when pytest ends. Even an idle one takes a tenth of a
processor, so the tests that need neither come first, and then those that need only one. A cluster can hold only one
hub. So the tests of the charts borrow a cluster, install into it, and give it back empty. The hub of `tests/cluster` is
installed last, and stays.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from umbel_cluster import cluster, images, supervisor
from umbel_cluster.cluster import Cluster
from umbel_cluster.rest import UMBEL

# The kinds that an installation leaves outside its own namespaces: in `default`, or in none.
KINDS = "ns,crd,clusterrole,clusterrolebinding,sts,pod,svc,cm,secret,sa,role,rolebinding,netpol,pvc"


def pytest_configure() -> None:
    """No cluster outlives a run that is killed, not even one that a test has started by `make demo`."""
    os.environ[supervisor.OWNER] = str(os.getpid())


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    items.sort(key=lambda item: [name in item.fixturenames for name in ("federation", "cluster_b", "cluster_a")])


@pytest.fixture(scope="session")
def cluster_a() -> Iterator[Cluster]:
    with running("a") as started:
        yield started


@pytest.fixture(scope="session")
def cluster_b() -> Iterator[Cluster]:
    with running("b") as started:
        yield started


@contextmanager
def running(name: str) -> Iterator[Cluster]:
    name = f"test-{os.getpid()}-{name}"  # another checkout's tests may run at the same time
    try:
        started = cluster.up(name)
        with started.client.keeping_connections():
            yield started
    finally:
        cluster.down(name)


@contextmanager
def borrowed(node: Cluster, *examples: Path) -> Iterator[Cluster]:
    """Yields the cluster, with the images of these examples and of the charts. Afterwards removes what was created."""
    if examples:
        for image in (images.control(), *map(images.example, examples)):
            node.import_image(image)
    before = _objects(node)
    try:
        yield node
    finally:
        _stop_umbel(node)
        if created := sorted(_objects(node) - before):
            node.kubectl("delete", "--ignore-not-found", "--grace-period=1", *created, seconds=240)
        node.kubectl("delete", "--raw", "/api/v1/namespaces/default/events")


def _objects(node: Cluster) -> set[str]:
    return set(node.kubectl("get", KINDS, "-o", "name").split())


def _stop_umbel(node: Cluster) -> None:
    """Stops the operator and the agents, which would create things again, and removes the jobs' finalizers."""
    node.kubectl("delete", "deploy", "-A", "-l", "app.kubernetes.io/part-of=umbel", "--cascade=foreground")
    for job in (node.client.find(f"{UMBEL}/federatedjobs") or {}).get("items", ()):
        where = (job["metadata"]["name"], "-n", job["metadata"]["namespace"])
        node.kubectl("patch", "federatedjob", *where, "--type=merge", "-p", '{"metadata": {"finalizers": null}}')
