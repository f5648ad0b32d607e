"""The site file that ``umbel agent join --data`` writes for a silo on one machine."""

import math
import os
import secrets
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import yaml

from umbel.common.files import synced
from umbel.errors import CliError
from umbel.manifest import document
from umbel_operator.agent.decisions import image_patterns
from umbel_operator.agent.settings.site import SiteError, SiteFile, load, parse

TEMPLATE = """\
# The site file of this silo: what may run here, and on which data. The hub cannot change it.
# After an edit, restart the agent: umbel agent service --start (add --cron if you use cron).
silo: {silo}
policy:
  # No job runs until you have approved it: see `umbel agent pending` and `umbel agent approve`.
  approval: Manual
  # Patterns of the images that you may be asked to approve. Jobs name their image by digest.
  images:
{images}
  # A job may run any script of its image. You see the script and its arguments before you approve.
  scripts: ["*"]
  # If a job's code raises, its author learns the exception's type, file and line, but not its message.
  shareExceptions: true
  # Jobs and trials take turns.
  maxClients: 1
# Jobs ask for a dataset by its name, and can read but not change it.
datasets:
{datasets}
# Each job runs in a container, which can reach nothing but the job's server.
process:
  container: {{program: {program}}}
"""
OPTION_BY_SECTION = {"datasets": "--data", "policy": "--images", "process": "--container"}


def default_site_file(silo: str) -> Path:
    """Does not depend on the working directory, so that the same command finds the file again."""
    return Path(os.environ.get("XDG_CONFIG_HOME") or "~/.config").expanduser() / "umbel" / silo / "site.yaml"


def compose(silo: str, data: Sequence[str], images: Sequence[str], program: str) -> tuple[str, SiteFile]:
    """Returns the file's text, and what it says. Raises CliError for a wrong option."""
    for pattern in images:
        if not image_patterns.can_match_digest(pattern):
            raise CliError(f"--images {pattern}: does not match any job image; {image_patterns.REMEDY}")
    paths = _parse_datasets(data)
    text = TEMPLATE.format(
        silo=_quote(silo),
        images="\n".join(f"    - {_quote(pattern)}" for pattern in images),
        datasets="\n".join(f"  {_quote(name)}: {{path: {_quote(path)}}}" for name, path in paths.items()),
        program=_quote(program),
    )
    try:
        return text, parse(document.parse("the site file", text))
    except SiteError as error:
        fault = error.faults[0]
        option = OPTION_BY_SECTION[fault.field.partition(".")[0]]
        raise CliError(f"{option}: {fault.fault}; {fault.remedy}") from None


def _parse_datasets(data: Sequence[str]) -> dict[str, str]:
    """Returns absolute paths by the datasets' names. Raises CliError."""
    paths = {}
    for entry in data:
        name, _, given = entry.partition("=")
        if not (name and given) or len(name) > 63:
            raise CliError(f"--data {entry}: expected a short name and a path, for example patients=/srv/rows")
        if name in paths:
            raise CliError(f"--data {entry}: duplicate dataset name {name}; use a unique name for each dataset")
        path = Path(os.path.expanduser(given)).absolute()
        try:
            path.stat()
        except OSError as error:
            raise CliError(f"--data {entry}: {error.strerror}; specify a readable file or folder") from None
        paths[name] = str(path.resolve() if ".." in path.parts else path)
    return paths


def _quote(text: str) -> str:
    """Returns one line of YAML that stands for this text, whichever characters it has."""
    return yaml.safe_dump(text, default_style='"', allow_unicode=True, width=math.inf).strip()


def require_same(path: Path, wanted: SiteFile) -> None:
    """Checks that the existing site file at ``path`` has the same settings as ``wanted``.

    Raises:
        CliError: If a setting differs.
        SiteError: If the file cannot be loaded.
    """
    fields = ", ".join(_find_differences(load(path).model_dump(by_alias=True), wanted.model_dump(by_alias=True)))
    if fields:
        remedy = "edit the file and omit --data, --images and --container, or delete the file"
        raise CliError(f"{path}: already exists and differs from these options in {fields}; {remedy}")


def _find_differences(found: Mapping[str, Any], wanted: Mapping[str, Any], prefix: str = "") -> Iterator[str]:
    for key in {**found, **wanted}:
        if isinstance(found.get(key), Mapping) and isinstance(wanted.get(key), Mapping):
            yield from _find_differences(found[key], wanted[key], f"{prefix}{key}.")
        elif found.get(key) != wanted.get(key):
            yield prefix + key


def create(path: Path, text: str) -> None:
    """Writes the whole file or nothing, and never replaces one. Raises CliError."""
    draft = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        try:
            with synced(draft) as file:
                file.write(text.encode())
            os.link(draft, path)  # unlike a rename, this fails if the file exists
        finally:
            draft.unlink(missing_ok=True)
    except OSError as error:
        raise CliError(f"{path}: cannot be written ({error.strerror}); specify another file with --site") from None
