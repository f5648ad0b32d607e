"""The files of the machine that a container sees, on Slurm and on one machine alike. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from umbel_operator.agent.backends.container.spec import Mount
from umbel_operator.agent.settings.site_datasets import DATA, SiteDataset


def dataset_mounts(dataset: SiteDataset, data_path: str | None) -> Iterator[Mount]:
    """Yields the data, at /data and at ``data_path``, and the dataset's further volumes."""
    if dataset.path is not None:
        for target in dict.fromkeys((DATA, data_path or DATA)):
            yield Mount(dataset.path, target)
    for volume in dataset.volumes:
        yield Mount(str(volume.path), volume.mount_path, volume.read_only)
