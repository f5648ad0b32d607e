"""Chooses a silo's storage, for its agent and for its administrator's commands."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from umbel_operator import kube
from umbel_operator.agent.settings.site import BackendName, SiteFile
from umbel_operator.agent.storage.chart_labels import find_silo_labels
from umbel_operator.agent.storage.directory import default_directory
from umbel_operator.agent.storage.in_folder import FolderStorage
from umbel_operator.agent.storage.in_namespace import NamespaceStorage


def choose_storage(
    site: SiteFile, state_dir: Path | None, cluster: kube.Kube | None = None, namespace: str = "", hub_secret: str = ""
) -> FolderStorage | NamespaceStorage:
    """Returns the `SiloStorage` in the silo's ``cluster``, or without one on this machine."""
    if cluster is None:
        return FolderStorage(state_dir or default_directory(site.silo))
    return NamespaceStorage(cluster, namespace or cluster.access.namespace, site, hub_secret, state_dir)


@asynccontextmanager
async def open_storage(
    backend: BackendName,
    site: SiteFile,
    *,
    state_dir: Path | None,
    connect: Callable[[], kube.Kube],
    namespace: str,
    hub_secret: str = "",
) -> AsyncIterator[FolderStorage | NamespaceStorage]:
    """Yields the `SiloStorage` of this backend.

    Args:
        connect: Connects to the silo's cluster, if the silo has a cluster.
        namespace: The agent's namespace, or "" for the namespace of the connection.

    Raises:
        AccessError: If the access to the cluster is unusable.
    """
    if backend != "kubernetes":
        yield choose_storage(site, state_dir)
        return
    api = connect()
    api.find_labels = lambda _: find_silo_labels(api, namespace or api.access.namespace, site.silo)
    try:
        yield choose_storage(site, state_dir, api, namespace, hub_secret)
    finally:
        await api.close()
