"""The files of the machine that a container sees, on Slurm and on one machine alike."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from umbel_operator.agent.backends.container.spec import Mount
from umbel_operator.agent.confinement.probe import read_mounts
from umbel_operator.agent.settings.site_datasets import DATA, SiteDataset


def dataset_mounts(dataset: SiteDataset, data_path: str | None) -> Iterator[Mount]:
    """Yields the data, at /data and at ``data_path``, and the dataset's further volumes."""
    if dataset.path is not None:
        for target in dict.fromkeys((DATA, data_path or DATA)):
            yield Mount(dataset.path, target)
    for volume in dataset.volumes:
        yield Mount(str(volume.path), volume.mount_path, volume.read_only)


def inner_mounts(mounts: Sequence[Mount]) -> list[Mount]:
    """Returns a read-only mount for each disk or share that this machine has mounted below a read-only one of
    ``mounts``. Engines take those along, and leave them writable."""
    writable = sorted(entry.path for entry in read_mounts() if entry.is_writable) if sys.platform == "linux" else []
    targets = {mount.target for mount in mounts}
    inner = []
    for mount in (mount for mount in mounts if mount.read_only):
        source = Path(os.path.realpath(mount.source))
        for path in (path for path in writable if source in path.parents and os.path.exists(path)):
            target = str(mount.target / path.relative_to(source))
            if target not in targets:
                inner.append(Mount(str(path), target))
    return inner
