"""Finds the files in a job's folder that its manifest or simulation.yaml names as datasets."""

import glob
import os
import re
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from umbel.common import files
from umbel.errors import CliError
from umbel.images import allowlist
from umbel.job import FederatedJob
from umbel.manifest.read import mapping

FILE = "simulation.yaml"  # importing it from the simulator would slow the start of `umbel build`

FileId = tuple[int, int]  # a device and an inode, which are the same under every spelling of a path, and every link


@dataclass(frozen=True, slots=True)
class Datasets:
    """The datasets of a job's folder.

    Attributes:
        by_path: The files and folders whose paths simulation.yaml has.
        by_name: Those that are named like a dataset of the manifest. A package may have that name too, so code in
            them is no data.
    """

    folder: Path
    by_path: frozenset[FileId]
    by_name: frozenset[FileId]

    @classmethod
    def find(cls, folder: Path, job: FederatedJob) -> Datasets:
        """Raises JobError or CliError if simulation.yaml cannot be read, since any file could then be a dataset."""
        declared = (mapping(folder / FILE).get("data") if files.exists(folder / FILE) else None) or {}
        if not isinstance(declared, dict) or not all(isinstance(path, str) for path in declared.values()):
            raise CliError(f"{FILE}: data: expected one path per dataset; use the form data: {{NAME: PATH}}")
        paths = [os.path.expanduser(path) for path in declared.values()]
        patterns = [re.sub(r"\{(client|population)\}", "*", glob.escape(path)) for path in paths]
        found = [folder / path for pattern in patterns for path in glob.glob(pattern, root_dir=folder)]
        names = [silo.dataset for silo in (*job.spec.silos, job.spec.silo_selector) if silo]
        return cls(folder, _identify(found), _identify(folder / name for name in names))

    def has(self, path: Path) -> bool:
        """Whether a path, relative to the folder, is a dataset or lies in one."""
        ids = _identify(self.folder / part for part in (path, *path.parents[:-1]))
        is_data = not (allowlist.is_code(path) or os.path.isdir(self.folder / path))
        return bool(ids & self.by_path or (is_data and ids & self.by_name))


def _identify(paths: Iterable[Path]) -> frozenset[FileId]:
    return frozenset((facts.st_dev, facts.st_ino) for facts in map(os.stat, filter(os.path.exists, paths)))
