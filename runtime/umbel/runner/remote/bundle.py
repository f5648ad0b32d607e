"""The file with which a silo on another machine joins a run."""

import json
from collections.abc import Mapping
from importlib import metadata
from pathlib import Path
from typing import Any, Self

from packaging.version import Version
from pydantic import BaseModel

from umbel.common.contracts.job_code import digest_of
from umbel.errors import CliError


class SiloTerms(BaseModel, frozen=True):
    """What the run expects of one silo.

    Attributes:
        client: The value of ``umbel client --client``, and likewise ``strategy`` of ``--algorithm``.
        privacy: The text of the silo's privacy file, if the job needs one.
        takes_data: Whether the dataset's path reaches any code. With ``needs_data``, the code cannot do without it.
        code: The digest of each Python file in the job's folder.
    """

    version: str
    run: str
    job: str
    server_name: str
    silo: str
    dataset: str
    client: str
    strategy: str
    privacy: str
    table: dict[str, Any]
    takes_data: bool
    needs_data: bool
    code: dict[str, str]


class RunBundle(BaseModel, frozen=True):
    """The content of the file. ``address`` is the server's URL, and ``authority`` the CA's certificate."""

    address: str
    terms: SiloTerms
    key: str
    certificate: str
    authority: str

    @classmethod
    def read(cls, path: Path) -> Self:
        """Reads a bundle. Bundles of earlier releases are accepted, so that a bundle survives an upgrade.

        Raises:
            CliError: The file is unreadable, is not a bundle, or comes from a later release.
        """
        remedy = "copy the file that `umbel run --remote` wrote"
        installed = metadata.version("umbel")
        try:
            content = json.loads(path.read_bytes())
            version = content["terms"]["version"]
            if Version(version) <= Version(installed):
                return cls.model_validate(content)
        except OSError as error:
            raise CliError(f"{path}: {error.strerror}; {remedy}") from None
        except ValueError, LookupError, TypeError:
            raise CliError(f"{path}: is not a run bundle; {remedy}") from None
        raise CliError(
            f"{path}: the run uses Umbel {version}, and this machine has {installed}; install {version} here"
        )


def changed_files(folder: Path, digests: Mapping[str, str]) -> list[str]:
    """Returns the files that are missing or differ. The same code would not import any that were added."""
    return sorted(name for name, digest in digests.items() if digest_of(folder / name) != digest)
