"""Imports the user's client, which is named as ``module:object``."""

from __future__ import annotations

import contextlib
import gc
import importlib
import importlib.util
import os
import pkgutil
import sys
import traceback
from collections.abc import Iterable, Iterator
from contextvars import ContextVar
from importlib.machinery import ModuleSpec, NamespaceLoader
from pathlib import Path
from types import ModuleType

from umbel.client.evaluation_client import EvaluationClient, defines
from umbel.common.contracts.script_command import STAND_IN, ScriptCommand
from umbel.errors import UmbelError, is_library
from umbel.sdk import seeding
from umbel.sdk.api import Client, Unsupported
from umbel.sdk.questions import questions_of

importing: ContextVar[bool] = ContextVar("importing", default=False)  # whether a client's module is being imported


class LoadError(UmbelError):
    """The client cannot be loaded. The text is one line with the fault and the remedy."""


def load(reference: str, paths: Iterable[str] = ()) -> Client:
    """Imports the client, as `load_object` does. Raises LoadError.

    For the reference of a script, it returns the client that runs it.
    """
    if reference == STAND_IN:
        raise LoadError("the job has spec.app.script, which this silo's agent does not support; update the agent")
    command = ScriptCommand.of(reference)
    if command:
        from umbel.client.scripts.client import ScriptClient

        try:
            return ScriptClient(command, paths)
        except Unsupported as error:
            raise LoadError(f"spec.app.script: {error}") from None
    found = load_object(reference, paths)
    if isinstance(found, Client):
        if not defines(found, "fit") and defines(found, "evaluate"):
            return EvaluationClient(found)
        if missing := [f"`{method}`" for method in ("num_examples", "fit") if not defines(found, method)]:
            remedy = "a client needs `num_examples` and `fit`, or for an evaluation job only `evaluate`"
            raise LoadError(f"spec.app.client: {reference} lacks {' and '.join(missing)}; {remedy}")
        return found
    if isinstance(found, type) and issubclass(found, Client):
        name = reference.partition(":")[2]
        raise LoadError(f"spec.app.client: {reference} is a class; specify an instance, as in `app = {name}()`")
    if questions_of(found):
        remedy = "set spec.app.program to the job's function, and pass --privacy to `umbel client`"
        raise LoadError(f"spec.app.client: {reference} answers questions and does not train; {remedy}")
    raise LoadError(f"spec.app.client: {reference} is a {type(found).__name__}, not an umbel.Client")


def load_app(reference: str, paths: Iterable[str]) -> object:
    """Imports the object that answers the questions of a program, as `load_object` does. Raises LoadError."""
    found = load_object(reference, paths)
    if isinstance(found, type):
        raise LoadError(
            f"spec.app.client: {reference} is a class; specify an instance, as in `app = {found.__name__}()`"
        )
    if not questions_of(found):
        raise LoadError(f"spec.app.client: {reference} defines no questions; mark its methods with @umbel.question")
    return found


def print_cause(error: LoadError) -> None:
    """Prints the traceback if the user's module raised while it was imported, because its author needs it."""
    if error.__cause__ is not None and not isinstance(error.__cause__, ModuleNotFoundError):
        traceback.print_exception(error.__cause__)


def load_object(reference: str, paths: Iterable[str] = (), *, field: str = "spec.app.client") -> object:
    """Imports an object of the user's, with ``paths`` first on the import path. Raises LoadError.

    If the module itself raises while it is imported, that exception is the cause of the LoadError. Afterwards the
    process has the command line of the module's own script: the file's name and no arguments.

    Args:
        field: The manifest's field with the reference, which errors name.
    """
    paths = list(paths)
    sys.path[:] = dict.fromkeys([*paths, *sys.path])
    module_name, colon, attribute = reference.partition(":")
    if not colon or not module_name or not attribute:
        raise LoadError(f"{field}: {reference!r} is not of the form module:object; use a value like my.client:app")
    try:
        with seeding.while_importing():
            module = _import(module_name)
    except ModuleNotFoundError as error:
        raise LoadError(_explain_missing(field, reference, module_name, error)) from error
    except KeyboardInterrupt:
        raise
    except SystemExit as error:
        raise LoadError(f"{field}: importing {module_name} {_explain_exit(error)}") from error
    except BaseException as error:  # panics of extension modules are not derived from Exception
        fault = f"{type(error).__name__}: {error}{_looked_in(error)}"
        raise LoadError(f"{field}: importing {module_name} raised {fault}") from error
    found = getattr(module, attribute, None)
    if found is None:
        _check_not_hidden(field, module, paths)
        raise LoadError(f"{field}: module {module_name} has no {attribute!r}; define it there")
    return found


@contextlib.contextmanager
def imports_from(folder: str) -> Iterator[None]:
    """Within the block, the modules of this folder are imported from their files as they are now, even if the caller
    has imported them before, or namesakes from another folder. Afterwards the caller's modules, the import path and
    the command line are as before."""
    path = list(sys.path)
    arguments = sys.argv
    callers = _remove(folder)
    importlib.invalidate_caches()
    _garbage.note_size()
    try:
        yield
    finally:
        sys.path[:] = path
        sys.argv = arguments
        _remove(folder)
        sys.modules.update(callers)
        _garbage.collect()


def _remove(folder: str) -> dict[str, ModuleType]:
    """Removes the modules of this folder and their namesakes from `sys.modules`, and returns them.

    The running script stays, and so do packages that are installed below the folder, as in ``.venv``.
    """
    modules = dict(sys.modules)
    namespaces = [name for name, module in modules.items() if _is_users_namespace(module)]
    own = {found.name for found in pkgutil.iter_modules([folder])} - {"__main__"}
    own |= {name for name in namespaces if os.path.isdir(os.path.join(folder, name))}
    removed = {name: sys.modules.pop(name) for name in namespaces if name.partition(".")[0] in own}
    for name, module in modules.items():
        file = getattr(module, "__dict__", {}).get("__file__")  # an attribute might make a lazy module import
        if not isinstance(file, str):
            continue
        if file.startswith(f"{folder}/{name.replace('.', '/')}"):
            removed[name] = sys.modules.pop(name)
            _remove_doubtful_bytecode(file)
        elif name.partition(".")[0] in own and not is_library(file):
            removed[name] = sys.modules.pop(name)
    return removed


def _is_users_namespace(module: object) -> bool:
    """Whether this is a user's folder without ``__init__.py``. It has no file, but holds its modules as attributes."""
    spec = getattr(module, "__dict__", {}).get("__spec__")
    if not isinstance(spec, ModuleSpec) or not isinstance(spec.loader, NamespaceLoader):
        return False
    with contextlib.suppress(KeyError):  # the path is computed from the parent, which someone may have removed
        return not any(map(is_library, spec.submodule_search_locations or ()))
    return True


def _remove_doubtful_bytecode(source: str) -> None:
    """Python recognises an edit by the file's size and its time in whole seconds. So bytecode that was written right
    after its source could hide a second edit, such as 0.1 to 0.2 by a script."""
    with contextlib.suppress(OSError):
        cached = importlib.util.cache_from_source(source)
        if os.path.getmtime(cached) < os.path.getmtime(source) + 1:
            os.unlink(cached)


class _Garbage:
    """A removed module keeps its data until a full garbage collection, which Python starts by the number of objects
    and not by their size. One can take longer than a small simulation, so it is made only if the process has grown."""

    GROWTH = 16 << 20  # bytes

    def __init__(self) -> None:
        self._least = 0

    def note_size(self) -> None:
        """What the caller has freed since the last simulation would otherwise hide the growth in the next."""
        self._least = min(self._least, _resident_bytes() or 0)

    def collect(self) -> None:
        size = _resident_bytes()
        if size is None or size > self._least + self.GROWTH:
            gc.collect()
            self._least = _resident_bytes() or 0


_garbage = _Garbage()


def _resident_bytes() -> int | None:
    try:
        return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        return None


def _import(name: str) -> ModuleType:
    """Imports a module without Umbel's command line, which many scripts would read as their own while they are
    imported."""
    sys.argv = [f"{name}.py"]  # find_spec imports the packages that contain the module
    found = importlib.util.find_spec(name)
    if found is not None and found.origin is not None:
        sys.argv = [found.origin]
    outside = importing.set(True)
    try:
        return importlib.import_module(name)
    finally:
        importing.reset(outside)


def _check_not_hidden(field: str, module: ModuleType, paths: Iterable[str]) -> None:
    """Checks that no other module of the same name was imported in place of the client's file.

    Raises:
        LoadError: Another module shadows the file.
    """
    for file in (Path(path) / f"{module.__name__}.py" for path in paths):
        if file.exists() and not (module.__file__ and file.samefile(module.__file__)):
            raise LoadError(f"{field}: {file}: another module is also named {module.__name__}; rename the file")


def _looked_in(error: BaseException) -> str:
    """Names the folder of a relative path that does not exist. It is not the same wherever the code runs."""
    if not isinstance(error, FileNotFoundError) or os.path.isabs(os.fsdecode(error.filename or "/")):
        return ""
    return f" in {os.getcwd()}; use Path(__file__).parent for a file next to your code"


def _explain_exit(error: SystemExit) -> str:
    if error.code == 2:  # the exit code of argparse and click
        return "exited the process: an argument is missing; add defaults for its options, or read them from ctx.config"
    return f"called sys.exit({error.code!r}); run that only if __name__ is '__main__'"


def _explain_missing(field: str, reference: str, module: str, error: ModuleNotFoundError) -> str:
    if module.endswith(".py"):
        return f"{field}: {reference}: specify the module, not its file: {reference.replace('.py:', ':', 1)}"
    if error.name is not None and (module == error.name or module.startswith(f"{error.name}.")):
        return f"{field}: {reference}: no module {error.name!r}; put it next to the manifest or install it"
    return f"{field}: {reference}: it imports {error.name!r}, which is not installed"
