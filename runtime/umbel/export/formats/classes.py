"""Says where the classes of a model are defined, for a reader of its card who has to build it."""

import os
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from umbel.export.messages import ExportRequest


def is_installed(definition: Any) -> bool:
    """Whether a class or function is that of a package, which the card's reader can install too."""
    module = sys.modules.get(definition.__module__)
    file = getattr(module, "__file__", None)
    if definition.__module__ == "__main__" or getattr(module, definition.__name__, None) is not definition:
        return False
    if file is None or file.startswith(os.path.dirname(os.__file__) + os.sep):  # Python's own
        return True
    # Whatever folder it is in, an installed package has its metadata beside it.
    package = definition.__module__.partition(".")[0]
    top = Path(sys.modules[package].__file__ or file)
    root = top.parent.parent if top.name == "__init__.py" else top.parent
    return any(root.glob("*.dist-info"))


def format_import(definition: Any) -> str:
    """Returns the line that imports a class or function, by the shortest name that its package offers."""
    name = definition.__name__
    if not is_installed(definition):
        return f"# Import {name} as the job's code does."
    parts = definition.__module__.split(".")
    modules = (".".join(parts[:length]) for length in range(1, len(parts) + 1))
    shortest = next(module for module in modules if getattr(sys.modules.get(module), name, None) is definition)
    return f"from {shortest} import {name}"


def locate_classes(request: ExportRequest, model: Any, parts: Iterable[Any]) -> dict[str, str]:
    """Returns the file or module of the model's class, and of each class of its parts that the job's code defines."""
    code = Path(request.code).resolve()
    places = {}
    for kind in dict.fromkeys(map(type, (model, *parts))):
        file = Path(getattr(sys.modules.get(kind.__module__), "__file__", None) or os.sep).resolve()
        if file.is_relative_to(code) and not is_installed(kind):
            places[kind.__name__] = file.relative_to(code).as_posix()
        elif kind is type(model):
            places[kind.__name__] = kind.__module__
    return places
