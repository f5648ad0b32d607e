"""Refuses credentials and tables among the files that were selected for a job's image, which every silo can read.

A builder gets only those files. If a build option may give it others, `refuse_in_image` also searches the image.
"""

import contextlib
import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from umbel.errors import CliError
from umbel.images import context, layers
from umbel.images.builder import Builder
from umbel.images.context import Parts
from umbel.images.selection import Selection

HEAD_BYTES = 64 * 1024
KEY = rb"(?:^-----BEGIN [A-Z ]*PRIVATE KEY-----\r?\n[\w+/]|PRIVATE KEY-----(?:\s|\\r|\\n)+[\w+/]{40})"
# Objects by their `kind`, with a field that makes them secret. They may be JSON or YAML, also inside Helm's values.
OBJECTS = {
    "a backup of a hub": (b"HubBackup", b"kind"),
    "an invitation of a silo": (b"JoinBundle", b"kind"),
    "a kubeconfig": (b"Config", b"client-key-data|token|password"),
}
MANIFESTS = (".yaml", ".yml", ".json")  # only there is a Secret more than an example, and only outside templates
PACKINGS = ("", ".gz", ".zip", ".bz2", ".xz", ".zst")
FORMATS = (
    *(".csv", ".tsv", ".data", ".parquet", ".feather", ".xlsx", ".xlsm", ".xlsb", ".xls", ".ods"),
    *(".sas7bdat", ".xpt", ".sav", ".zsav", ".dta", ".rds", ".rda", ".rdata"),
)
TABLES = tuple(suffix + packing for suffix in FORMATS for packing in PACKINGS)
WEIGHTS = ".onnx.data"  # no table, although it ends like one
DATA_FOLDER = "data"
TABLE = "a table"
DATA = "data"
PASSWORD_FILES = (  # by name, or by folder and name
    *(".netrc", ".git-credentials", ".pypirc", ".pgpass", ".s3cfg", "kaggle.json", "huggingface/token"),
    *(".aws/credentials", ".docker/config.json", "containers/auth.json", "application_default_credentials.json"),
)
SAMPLES = {"example", "sample", "template"}  # as in .env.example
GIT_INDEX = (".git", "index")  # stands for the whole repository, whose history may have any file
INSTALLED = ("site-packages", "dist-packages")  # of a virtual environment in the folder; the image may have them too
MOST_NAMED = 5  # files in one message


def refuse_in(selection: Selection) -> None:
    """Checks, before the build, that the Containerfile will not copy a private file.

    A file is allowed if the ignore file names it in a line like ``!name``.

    Raises:
        CliError: If a private file would be copied.
    """
    sources = list(context.list_sources(selection.containerfile))
    copied = (path for path in selection.files if any(context.covers(source, path.parts) for source in sources))
    findings = [f"{path} is {kind}" for path, kind in _private(selection, copied)]
    if findings:
        raise _refusal(selection, findings)


def refuse_in_image(builder: Builder, image: str, selection: Selection) -> None:
    """Checks that no layer of the built image holds a private file of the folder, unless an ignore file names it.

    Raises:
        CliError: If a layer holds such a file, or the image cannot be searched.
    """
    folder = selection.folder
    project_files = (path for path in context.list_files(folder, ()) if not _is_installed(path))
    private = {folder / path: kind for path, kind in _private(selection, project_files)}
    if not private:
        return
    try:
        copied = layers.search(builder, image, private)
    except (layers.UnreadableImageError, OSError) as error:
        example = next(iter(private)).relative_to(folder)
        remedy = f"build from a folder without data and credentials, such as {example}"
        raise CliError(f"{image} cannot be searched for private files: {error}; {remedy}") from error
    findings = [f"{path.relative_to(folder)} is {private[path]} (copied to {copied[path]})" for path in sorted(copied)]
    if findings:
        raise _refusal(selection, findings)


def _listed(found: Sequence[str]) -> str:
    more = len(found) - MOST_NAMED
    return ", ".join(found[:MOST_NAMED]) + (f" ({more} more are private too)" if more > 0 else "")


def _refusal(selection: Selection, findings: Sequence[str]) -> CliError:
    ignore = selection.ignore_file.name
    remedy = f"move such files out of the folder, or list them in {ignore}; a line !NAME there publishes a file"
    return CliError(f"{selection.folder}: {_listed(findings)}, and every silo could read the image; {remedy}")


def _private(selection: Selection, paths: Iterable[Path]) -> Iterator[tuple[Path, str]]:
    """Yields the files that must not be published, each with a description of its kind.

    Args:
        paths: The files to check, relative to the job's folder.
    """
    folder = selection.folder
    published = [pattern for lets_in, pattern in selection.rules if lets_in]
    for path in paths:
        name = path.parts[:-1] if path.parts[-2:] == GIT_INDEX else path.parts
        if name in published or path.parts in published or not context.has_content(folder / path):
            continue
        kind = "" if _is_installed(path) else _kind_by_name(path)
        if kind in (TABLE, DATA) and (path in selection.public or any(_names_data(line, path) for line in published)):
            kind = ""
        kind = kind or _kind(folder / path)
        if kind:
            yield path, kind


def _is_installed(path: Path) -> bool:
    return any(part in INSTALLED for part in path.parts)


def _kind_by_name(path: Path) -> str:
    name = path.name.lower()
    has_variables = (name.endswith(".env") or name.startswith(".env.")) and SAMPLES.isdisjoint(name.split("."))
    if has_variables or name in PASSWORD_FILES or f"{path.parent.name}/{name}" in PASSWORD_FILES:
        return "a file for passwords"
    if path.parts[-2:] == GIT_INDEX:
        return "part of a Git repository, whose history may have data"
    if name.endswith(TABLES) and not name.endswith(WEIGHTS):
        return TABLE
    is_code = path.suffix in (".py", ".pyc")
    return DATA if len(path.parts) > 1 and path.parts[0].lower() == DATA_FOLDER and not is_code else ""


def _names_data(pattern: Parts, path: Path) -> bool:
    """Whether ``!pattern`` publishes data on purpose, as ``!data/public`` and ``!*.csv`` do, but not ``!src``."""
    on_purpose = bool(pattern) and (pattern[0].lower() == DATA_FOLDER or pattern[-1].lower().endswith(TABLES))
    return on_purpose and context.covers(pattern, path.parts)


def _kind(path: Path) -> str:
    head = b""
    with contextlib.suppress(OSError), path.open("rb") as file:  # the builder reports what it cannot read
        head = file.read(HEAD_BYTES)
    if b"kind" not in head and b"PRIVATE KEY" not in head:  # spares most files the slower searches
        return ""
    for what, (kind, field) in OBJECTS.items():
        if _has(head, b"kind", kind) and _has(head, field):
            return what
    for document in re.split(rb"(?m)^---", head) if path.suffix in MANIFESTS and b"{{" not in head else ():
        if _has(document, b"kind", b"Secret") and _has(document, b"data|stringData"):
            return "a Secret"
    return "a private key" if re.search(KEY, head, re.MULTILINE) else ""


def _has(text: bytes, field: bytes, value: bytes = b"") -> bool:
    """Whether YAML or JSON has such a field. Without a ``value``, any will do."""
    ending = rb"[\x22']?%b\b" % value if value else rb"\S"
    return re.search(rb'(?m)(?:^[ \t]*(?:%b)|"(?:%b)"):\s*%b' % (field, field, ending), text) is not None
