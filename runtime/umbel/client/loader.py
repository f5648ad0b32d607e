"""Loads a job's code: a client, which is named as ``module:object``, or a script."""

import importlib
import importlib.util
import os
import sys
import traceback
from collections.abc import Iterable
from contextvars import ContextVar
from pathlib import Path
from types import ModuleType

from umbel.client.client_code import ClientCode
from umbel.client.evaluation_client import EvaluationClient, defines
from umbel.client.roles import JobCode
from umbel.common.contracts.script_command import ScriptCommand
from umbel.common.imports import collect_all_at_exit
from umbel.errors import FieldError
from umbel.sdk import seeding
from umbel.sdk.api import Client, Unsupported
from umbel.sdk.questions import questions_of

importing: ContextVar[bool] = ContextVar("importing", default=False)  # whether a client's module is being imported


class LoadError(FieldError):
    """The client cannot be loaded. The text is one line with the fault and the remedy."""


def is_script(reference: str) -> bool:
    """Whether the code will run in a process of its own, so that loading it imports nothing into this one."""
    return ScriptCommand.of(reference) is not None


def load_code(reference: str, paths: Iterable[str] = ()) -> JobCode:
    """Finds the script, or imports the client. Raises LoadError."""
    command = ScriptCommand.of(reference)
    if command is None:
        return ClientCode(load(reference, paths))
    from umbel.client.scripts.code import ScriptCode, find_script

    try:
        return ScriptCode(find_script(command, paths))
    except Unsupported as error:
        raise LoadError(str(error), field="spec.app.script") from None


def load(reference: str, paths: Iterable[str] = ()) -> Client:
    """Imports the client, as `load_object` does. Raises LoadError."""
    found = load_object(reference, paths)
    if isinstance(found, Client):
        if not defines(found, "fit") and defines(found, "evaluate"):
            return EvaluationClient(found)
        if missing := [f"`{method}`" for method in ("num_examples", "fit") if not defines(found, method)]:
            remedy = "a client needs `num_examples` and `fit`, or for an evaluation job only `evaluate`"
            raise LoadError(f"{reference} lacks {' and '.join(missing)}; {remedy}", field="spec.app.client")
        return found
    if isinstance(found, type) and issubclass(found, Client):
        name = reference.partition(":")[2]
        raise LoadError(f"{reference} is a class; specify an instance, as in `app = {name}()`", field="spec.app.client")
    if questions_of(found):
        remedy = "set spec.app.program to the job's function, and pass --privacy to `umbel client`"
        raise LoadError(f"{reference} answers questions and does not train; {remedy}", field="spec.app.client")
    raise LoadError(f"{reference} is a {type(found).__name__}, not an umbel.Client", field="spec.app.client")


def load_app(reference: str, paths: Iterable[str]) -> object:
    """Imports the object that answers the questions of a program, as `load_object` does. Raises LoadError."""
    found = load_object(reference, paths)
    if isinstance(found, type):
        raise LoadError(
            f"{reference} is a class; specify an instance, as in `app = {found.__name__}()`", field="spec.app.client"
        )
    if not questions_of(found):
        raise LoadError(
            f"{reference} defines no questions; mark its methods with @umbel.question", field="spec.app.client"
        )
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
    collect_all_at_exit()
    paths = list(paths)
    sys.path[:] = dict.fromkeys([*paths, *sys.path])
    module_name, colon, attribute = reference.partition(":")
    if not colon or not module_name or not attribute:
        raise LoadError(f"{reference!r} is not of the form module:object; use a value like my.client:app", field=field)
    try:
        with seeding.while_importing():
            module = _import(module_name)
    except ModuleNotFoundError as error:
        raise LoadError(_explain_missing(reference, module_name, error), field=field) from error
    except KeyboardInterrupt:
        raise
    except SystemExit as error:
        raise LoadError(f"importing {module_name} {_explain_exit(error)}", field=field) from error
    except BaseException as error:  # panics of extension modules are not derived from Exception
        fault = f"{type(error).__name__}: {error}{_looked_in(error)}"
        raise LoadError(f"importing {module_name} raised {fault}", field=field) from error
    found = getattr(module, attribute, None)
    if found is None:
        _check_not_hidden(field, module, paths)
        raise LoadError(f"module {module_name} has no {attribute!r}; define it there", field=field)
    return found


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
            raise LoadError(f"{file}: another module is also named {module.__name__}; rename the file", field=field)


def _looked_in(error: BaseException) -> str:
    """Names the folder of a relative path that does not exist. It is not the same wherever the code runs."""
    if not isinstance(error, FileNotFoundError) or os.path.isabs(os.fsdecode(error.filename or "/")):
        return ""
    return f" in {os.getcwd()}; use Path(__file__).parent for a file next to your code"


def _explain_exit(error: SystemExit) -> str:
    if error.code == 2:  # the exit code of argparse and click
        return "exited the process: an argument is missing; add defaults for its options, or read them from ctx.config"
    return f"called sys.exit({error.code!r}); run that only if __name__ is '__main__'"


def _explain_missing(reference: str, module: str, error: ModuleNotFoundError) -> str:
    if module.endswith(".py"):
        return f"{reference}: specify the module, not its file: {reference.replace('.py:', ':', 1)}"
    if error.name is not None and (module == error.name or module.startswith(f"{error.name}.")):
        return f"{reference}: no module {error.name!r}; put it next to the manifest or install it"
    return f"{reference}: it imports {error.name!r}, which is not installed"
