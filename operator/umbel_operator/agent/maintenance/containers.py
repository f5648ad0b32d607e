"""Checks that the user of containers on the agent's machine can read the datasets. That needs no image."""

import os
import stat
import sys
from pathlib import Path

from umbel_operator.agent.backends.container import engine
from umbel_operator.agent.backends.container.command_line import Abilities, User
from umbel_operator.agent.confinement.probe import EntryCount, can_read, count_entries
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.settings.site_datasets import DATA, SiteDataset

ACL = "system.posix_acl_access"


def check_containers(site: SiteFile) -> list[tuple[str, str]]:
    """Returns what was checked, each with its fault or "". The check of confinement reports an engine that fails."""
    assert site.container is not None
    try:
        abilities = engine.ask_abilities(site.container.program)
    except engine.EngineError:
        return []
    results = []
    for name, dataset in site.datasets.items():
        if dataset.path or dataset.volumes or dataset.secret_env:
            results.append((f"the files of dataset {name}", dataset_fault(dataset, abilities)))
    return results


def dataset_fault(dataset: SiteDataset, abilities: Abilities) -> str:
    """Returns why a container cannot use the dataset, or ""."""
    user = engine.container_user()
    if not abilities.keeps_groups:
        user = User(user.uid, user.gid)
    mounted = list(filter(None, (dataset.path, *(volume.path for volume in dataset.volumes))))
    for path in (*mounted, *(str(variable.file) for variable in dataset.secret_env)):
        if not os.access(path, os.R_OK):
            return f"{path} is missing, or cannot be read; correct the path, or its permissions"
        if path in mounted and not _permits_reading(path, user):
            return _describe_unreadable(path, path, user)
    if dataset.path and os.path.isdir(dataset.path):
        return _find_folder_fault(Path(dataset.path), user, has_volumes=bool(dataset.volumes))
    return ""


def count_unreachable_entries(dataset: SiteDataset) -> EntryCount:
    """Counts the links that no container can follow, and what this command may not read. That needs no image."""
    if dataset.path is None:
        return EntryCount()
    folder = Path(dataset.path)
    mounted = [DATA, *(volume.mount_path for volume in dataset.volumes)]

    def is_reachable(entry: os.DirEntry[str]) -> bool:
        if not entry.is_symlink() or _stays_inside(Path(entry.path), folder):
            return can_read(entry)
        # The link is followed from where the container has it, and can lead into another volume.
        inside = Path(DATA, Path(entry.path).relative_to(folder).parent, os.readlink(entry.path))
        return any(Path(os.path.normpath(inside)).is_relative_to(path) for path in mounted)

    return count_entries([dataset.path], is_reachable)


def _find_folder_fault(folder: Path, user: User, *, has_volumes: bool) -> str:
    """One usable entry is enough, since a job need not read the others, such as lost+found."""
    fault = ""
    for entry in folder.iterdir():
        if entry.is_symlink() and not _stays_inside(entry, folder):
            if has_volumes or entry.readlink().is_relative_to(DATA):  # its target may exist in the container
                return ""
            fault = f"{entry} is a link that a container cannot follow; put the file itself into {folder}"
        elif os.path.exists(entry) and _permits_reading(str(entry), user):
            return ""
        else:
            fault = _describe_unreadable(str(entry), str(folder), user)
    return fault


def _stays_inside(link: Path, folder: Path) -> bool:
    """An absolute link does not, since the folder has another path in the container."""
    return not link.readlink().is_absolute() and Path(os.path.realpath(link)).is_relative_to(folder.resolve())


def _describe_unreadable(path: str, mounted: str, user: User) -> str:
    remedy = f"grant access, for example with `setfacl -R -m u:{user.uid}:rX {mounted}`"
    return f"{path} cannot be read by the container's user, {user.uid}; {remedy}"


def _permits_reading(path: str, user: User) -> bool:
    """A file with an access control list gets the benefit of the doubt."""
    status = os.stat(path)
    needed = stat.S_IROTH | (stat.S_IXOTH if stat.S_ISDIR(status.st_mode) else 0)
    if status.st_uid == user.uid:
        needed <<= 6
    elif status.st_gid in (user.gid, *user.groups):
        needed <<= 3
    return status.st_mode & needed == needed or _has_acl(path)


def _has_acl(path: str) -> bool:
    try:
        return sys.platform == "linux" and ACL in os.listxattr(path)
    except OSError:
        return False
