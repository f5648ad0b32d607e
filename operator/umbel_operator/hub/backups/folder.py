"""A folder of scheduled backups. Each file's name has the time of the backup, and identifies the hub's installation.

The folder outlives its hub, and a rebuilt hub's schedule starts before anybody has restored it. So a hub deletes only
its own backups, and a hub without silos adds none to those of a hub that had some.
"""

import contextlib
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from umbel.common import files
from umbel.errors import CliError
from umbel_operator.hub.backups import content
from umbel_operator.hub.backups.content import HubBackup

NAME = re.compile(r"hub-\d{8}T\d{6}Z-[a-z0-9]+\.json")


def add(folder: Path, backup: HubBackup, keep: int) -> Path:
    """Writes the backup, and then deletes all but the newest ``keep`` backups of its hub. Returns the new file.

    Raises:
        CliError: If the hub has lost all its silos, or the file cannot be read back. Nothing is deleted then.
        OSError: If the folder cannot be written.
    """
    earlier = _list_newest_first(folder)
    last_good = None if backup.has_members else _newest_with_members(earlier)
    if last_good and not backup.invitations:
        raise CliError(
            f"no backup was written, because no silo has joined this hub, and {last_good} has silos; restore it with "
            "`umbel hub restore`, or invite a silo"
        )
    file = folder / _file_name(backup)
    with files.beside(file, durable=True) as temporary:
        temporary.touch(0o600, exist_ok=False)
        temporary.write_bytes(content.encode(backup))
        content.read(temporary)
    own = [path for path in earlier if path != file and path.stem.endswith(f"-{backup.hub}")]
    for path in own[keep - 1 :]:
        if path != last_good:
            path.unlink(missing_ok=True)
    return file


def choose(folder: Path) -> Path:
    """Returns the backup to restore: the newest one that a silo had joined, or else the newest.

    Raises:
        CliError: If there is none, or if a damaged file may be that backup.
    """
    found = _list_newest_first(folder)
    if not found:
        raise CliError(f"{folder}: contains no scheduled backup; specify a file created by `umbel hub backup`")
    for index, path in enumerate(found):
        try:
            if content.read(path).has_members:
                return path
        except CliError as error:
            older = _newest_with_members(found[index + 1 :])
            raise CliError(f"{error}. The newest intact backup is {older}") if older else error from None
    return found[0]


def read_newer(folder: Path, backup: HubBackup) -> Iterator[tuple[Path, HubBackup]]:
    """Yields the intact backups in the folder that are newer than ``backup``, the newest first."""
    if backup.time:
        yield from _read_intact(path for path in _list_newest_first(folder) if path.name > _file_name(backup))


def _newest_with_members(paths: Iterable[Path]) -> Path | None:
    return next((path for path, backup in _read_intact(paths) if backup.has_members), None)


def _read_intact(paths: Iterable[Path]) -> Iterator[tuple[Path, HubBackup]]:
    for path in paths:
        with contextlib.suppress(CliError):
            yield path, content.read(path)


def _list_newest_first(folder: Path) -> list[Path]:
    return sorted((path for path in folder.glob("hub-*.json") if NAME.fullmatch(path.name)), reverse=True)


def _file_name(backup: HubBackup) -> str:
    return f"hub-{re.sub('[-:]', '', backup.time)}-{backup.hub}.json"
