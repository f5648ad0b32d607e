"""The installed packages of an image, by name and version, as its files declare them. Pure."""

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

DEBIAN_STATUS = "/var/lib/dpkg/status"
_PYTHON = re.compile(r"/([\w.]+)-([\w.!+-]+)\.dist-info/METADATA\Z", re.ASCII)
_VENDORED = re.compile(r"/(?:site|dist)-packages/[^/]+/[^/]+/")
_CONDA = re.compile(r"/conda-meta/([^/]+)-([^/-]+)-[^/-]+\.json$")

Versions = dict[str, set[str]]  # by the package's name


class Package(NamedTuple):
    """An installed package. Its name includes its kind, as in "numpy (Python)"."""

    name: str
    version: str


def python_package(path: str) -> Package | None:
    """Returns the package that a METADATA file declares by its path, and None for other files.

    A copy inside another package, as in setuptools/_vendor, is not an installed package.
    """
    match = _PYTHON.search(path) if path.endswith("/METADATA") and not _VENDORED.search(path) else None
    return Package(f"{re.sub(r'[_.]+', '-', match[1]).lower()} (Python)", match[2]) if match else None


def installed(paths: Iterable[str], debian_status: bytes) -> Versions:
    """Returns each package's versions. There can be several, in different folders."""
    versions: Versions = {}
    for name, version in (*_by_file_name(paths), *_debian(debian_status.decode("utf-8", "replace"))):
        versions.setdefault(name, set()).add(version)
    return versions


def _by_file_name(paths: Iterable[str]) -> Iterator[tuple[str, str]]:
    for path in paths:
        if package := python_package(path):
            yield package
        elif "/conda-meta/" in path and (match := _CONDA.search(path)):
            yield f"{match[1]} (conda)", match[2]


def _debian(status: str) -> Iterator[tuple[str, str]]:
    for paragraph in status.split("\n\n"):
        fields = dict(re.findall(r"^(Package|Status|Version): (.*)$", paragraph, re.MULTILINE))
        if len(fields) == 3 and fields["Status"].endswith(" installed"):
            yield f"{fields['Package']} (Debian)", fields["Version"]
