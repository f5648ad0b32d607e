"""The files of the machine that a container sees, on Slurm and on one machine alike."""

import contextlib
import os
import sys
from collections.abc import Iterable, Iterator, Sequence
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
    return [Mount(inner.source, inner.target) for inner in _mounted_below(mounts) if not inner.read_only]


def list_targets(mounts: Sequence[Mount]) -> tuple[str, ...]:
    """Returns where a container has these mounts, and the disks and shares that come along with them."""
    return tuple(mount.target for mount in (*mounts, *_mounted_below(mounts)))


def read_data_devices(mounts: Sequence[Mount], data_paths: Sequence[str]) -> dict[str, int]:
    """Returns the file system that each of ``data_paths``, and each disk or share below them, has on this machine. An
    engine with a mount table of its own may have an empty folder there."""
    data = [mount for mount in mounts if mount.target in data_paths]
    devices = {}
    for mount in (*data, *_mounted_below(mounts)):
        if any(Path(mount.target).is_relative_to(path) for path in data_paths):
            # Only a path that ends in a slash wakes an automounter, as the engine's mount will.
            source = os.path.join(mount.source, "") if os.path.isdir(mount.source) else mount.source
            with contextlib.suppress(OSError):  # the engine reports a path that it cannot mount
                devices[mount.target] = os.stat(source).st_dev
    return devices


def name_sources(mounts: Iterable[Mount], state_dir: Path | None = None) -> tuple[str, ...]:
    """Names the paths of the machine for the probe's table, except the agent's own in ``state_dir``."""
    of_site = (mount for mount in mounts if not (state_dir and Path(mount.source).is_relative_to(state_dir)))
    return tuple(sorted({mount.source if mount.read_only else f"{mount.source} (writable)" for mount in of_site}))


def site_mounts(dataset: SiteDataset, app_path: Sequence[str]) -> list[Mount]:
    """Returns each path that the site file gives to the jobs of this dataset."""
    return [*dataset_mounts(dataset, None), *(Mount(path, path) for path in app_path)]


def _mounted_below(mounts: Sequence[Mount]) -> Iterator[Mount]:
    """Yields what this machine has mounted below the read-only ones of ``mounts``, unless another covers it."""
    entries = sorted(read_mounts()) if sys.platform == "linux" else []
    targets = [Path(mount.target) for mount in mounts]
    for mount in (mount for mount in mounts if mount.read_only):
        source = Path(os.path.realpath(mount.source))
        covering_targets = [target for target in targets if Path(mount.target) in target.parents]
        for entry in entries:
            if source not in entry.path.parents or not os.path.exists(entry.path):
                continue
            target = mount.target / entry.path.relative_to(source)
            if not any(target.is_relative_to(other) for other in covering_targets):
                yield Mount(str(entry.path), str(target), read_only=not entry.is_writable)
