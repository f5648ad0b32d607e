"""Finds a job's Python files, and compares them with another copy by their digests."""

import hashlib
import os
import sys
from collections.abc import Iterable
from pathlib import Path
from types import ModuleType

from umbel.common.contracts.script_command import ScriptCommand

COMPARE_VARIABLE = "UMBEL_COMPARE_CODE"  # set by an agent that runs a job without its image
MOST_MAIN_FILES = 50
NOT_CODE = {"run.json", "pyvenv.cfg", "conda-meta"}  # a folder with one of these is a run, or an environment


def job_folder(reference: str, paths: Iterable[str]) -> Path | None:
    """Returns the first folder with the job's script or module, of these and then of PYTHONPATH, as in an image."""
    command = ScriptCommand.of(reference)
    if command:
        return command.folder_among(paths)
    module = reference.partition(":")[0].replace(".", "/")
    for folder in (*paths, *filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))):
        if Path(folder, f"{module}.py").is_file() or Path(folder, module, "__init__.py").is_file():
            return Path(folder).absolute()
    return None


def code_digests(folder: Path) -> dict[str, str]:
    """Returns the digest of each Python file by its path in the folder."""
    digests = {}
    for parent, folders, files in os.walk(folder):
        if Path(parent) != folder and NOT_CODE.intersection([*folders, *files]):
            folders.clear()
            continue
        folders[:] = [name for name in folders if not name.startswith(".") and name != "site-packages"]
        for name in files:
            if name.endswith(".py") and not name.startswith("."):
                path = Path(parent, name)
                digests[str(path.relative_to(folder))] = digest_of(path)
    return digests


def main_digests(reference: str, paths: Iterable[str], modules: Iterable[str] = ()) -> dict[str, str]:
    """Like `code_digests`, but only for the job's script or module, the first files beside it, and the ``modules``
    that `name_in_folder` has returned. A notebook's job may have a whole home directory as its folder."""
    folder = job_folder(reference, paths)
    if folder is None:
        return {}
    command = ScriptCommand.of(reference)
    module = reference.partition(":")[0].replace(".", "/")
    main = folder / (command.script if command else f"{module}.py")
    if not main.is_file():
        main = folder / module / "__init__.py"
    files = [main, *sorted(main.parent.glob("[!.]*.py"))[:MOST_MAIN_FILES]]
    files += (folder / name for name in sorted(modules) if (folder / name).is_file())
    return {str(file.relative_to(folder)): digest_of(file) for file in files}


def list_imported_files() -> list[str]:
    """Returns the Python files of this process's modules, except for those of Python, Umbel and installed packages."""
    installed = (os.path.dirname(os.__file__) + os.sep, f"{os.sep}site-packages{os.sep}")
    files = []
    for name, module in list(sys.modules.items()):
        # A lazy module would import something for an attribute that it lacks.
        file = vars(module).get("__file__") if type(module) is ModuleType else None
        is_umbel = name.partition(".")[0] in ("umbel", "umbel_operator")
        if isinstance(file, str) and file.endswith(".py") and not is_umbel and not any(p in file for p in installed):
            files.append(os.path.realpath(file))
    return files


def name_in_folder(files: Iterable[str], reference: str, paths: Iterable[str]) -> list[str]:
    """Returns those of `list_imported_files` that are in the job's folder, by their paths in it."""
    folder = job_folder(reference, paths)
    if folder is None:
        return []
    folder = folder.resolve()
    return sorted({str(Path(file).relative_to(folder)) for file in files if Path(file).is_relative_to(folder)})


def digest_of(path: Path) -> str:
    """Returns "" for a file that cannot be read."""
    try:
        return hashlib.sha256(path.read_bytes().replace(b"\r\n", b"\n")).hexdigest()  # git may convert line ends
    except OSError:
        return ""
