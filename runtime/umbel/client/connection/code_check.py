"""Compares a silo's copy of the job's code with that in the server's image, where the silo does not run the image.

A site may have adapted its copy on purpose, so a difference is only a warning. The server learns that there is one,
and the silo's log says in which files.
"""

import logging
import os
import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from umbel.common.contracts import job_code
from umbel.common.contracts.script_command import SCRIPT

log = logging.getLogger("umbel.client")

MAX_NAMED_FILES = 20
WARNING = (
    "this silo's code differs from the job's image: %s; unless you have adapted it, install the job's current files. "
    "The job's status names this silo"
)
DEVICE_WARNING = "this device's code differs from the job's: %s; install the job's current files and restart the client"


class CodeCheck:
    """Compares one client's code with the code in the server's image.

    Args:
        reference: The value of --client.
        paths: The values of --path.
        is_device: Whether the client is a pool's device. It ships only the files that it needs, so others may be
            missing.
    """

    def __init__(self, reference: str, paths: Sequence[str], *, is_device: bool = False) -> None:
        self._is_device = is_device
        self._reference = reference
        self._paths = paths
        self._differs: bool | None = None

    @classmethod
    def if_asked(cls, reference: str, paths: Sequence[str]) -> CodeCheck | None:
        return cls(reference, paths) if os.environ.get(job_code.COMPARE_VARIABLE) else None

    @property
    def has_compared(self) -> bool:
        return self._differs is not None

    def differs_from(self, digests: Mapping[str, str]) -> bool:
        """Compares only once, so that a server cannot guess at a file's content in one session after another."""
        if self._differs is None and digests:
            faults = self._faults(digests)
            self._differs = bool(faults)
            if faults:
                more = f", and {len(faults) - MAX_NAMED_FILES} more" if len(faults) > MAX_NAMED_FILES else ""
                log.warning(DEVICE_WARNING if self._is_device else WARNING, ", ".join(faults[:MAX_NAMED_FILES]) + more)
        return bool(self._differs)

    def _faults(self, digests: Mapping[str, str]) -> list[str]:
        # The job's package may also have been installed into the site's Python.
        folder = job_code.job_folder(self._reference, [*self._paths, *filter(None, sys.path)])
        folders = [*([folder] if folder else []), *map(Path, self._paths)]
        faults = []
        # The names come from the server. Only Python files below these folders are opened.
        for name in sorted(name for name in digests if re.fullmatch(SCRIPT, name)):
            file = next((each / name for each in folders if os.path.isfile(each / name)), None)
            if file is None and not self._is_device:
                faults.append(f"{name} is missing")
            elif file is not None and job_code.digest_of(file) != digests[name]:
                faults.append(f"{file} differs")
        return faults
