"""Tells the files that a job's code uses from those that only lie beside it. A model's record has both."""

import ast
from collections.abc import Collection, Iterable
from pathlib import Path


def find_used_files(folder: Path, recorded: Collection[str], imported: Iterable[str]) -> set[str]:
    """Returns the ``imported`` files, and the ``recorded`` files that those could load later, as in a `forward`.

    All files are given by their paths in ``folder``.
    """
    used = set(imported)
    unread = list(used)
    while unread:
        loaded = _list_loaded_names(folder / unread.pop())
        found = {name for name in recorded if _module_name(Path(name)) in loaded} - used
        used |= found
        unread += found
    return used


def _module_name(file: Path) -> str:
    return file.parent.name if file.stem == "__init__" else file.stem


def _list_loaded_names(file: Path) -> set[str]:
    """Returns each part of each name in the file's import statements, and the Python files that its strings name."""
    try:
        tree = ast.parse(file.read_bytes())
    except OSError, SyntaxError:  # the model was built without this file
        return set()
    names = set()
    for node in ast.walk(tree):
        match node:
            case ast.alias(name=str(name)) | ast.ImportFrom(module=str(name)):
                names.update(name.split("."))
            case ast.Constant(value=str(text)) if text.endswith(".py"):
                names.add(Path(text).stem)
    return names
