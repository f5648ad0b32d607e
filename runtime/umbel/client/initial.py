"""Makes the initial model by calling the client's `initial` in a process of its own.

``python -m umbel.client.initial --client module:object --seed N --config @FILE --path FOLDER --local-parameters JSON
--out FILE`` writes the shared parameters to a safetensors file. Its metadata list the buffers, the digests of frozen
weights, the number of bytes that stay in the silos, the model's settings, and the job's modules that were imported. The
process has no access to data or to the server's memory.
"""

import argparse
import contextlib
import json
import os
import sys
import threading
import traceback
from collections.abc import Iterable, Mapping, Sequence
from difflib import get_close_matches
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import numpy as np

from umbel.client.environment import shared_imports, workdir
from umbel.client.environment.user_process import StartedBy, UserProcess, prepared
from umbel.client.loader import LoadError, is_script, load_code
from umbel.client.roles import ModelMaker, ModelRequest
from umbel.client.storage.tensor_files import write_tensors
from umbel.common.contracts import exit_codes, job_code
from umbel.common.contracts.failure_report import code_of, exception_text
from umbel.common.contracts.initial_fault import InitialFault
from umbel.common.processes import forks, lifeline
from umbel.errors import FieldError, described, place_of
from umbel.manifest import strategies
from umbel.manifest.traits import Trait
from umbel.sdk.api import Buffer, Frozen, ScriptFailed, Tensors, Unsuitable, Unsupported
from umbel.sdk.arrays import as_array
from umbel.sdk.call import Call
from umbel.sdk.context import Context, changed
from umbel.sdk.gradient_additions import GradientAdditions
from umbel.sdk.seeding import seed_globals
from umbel.tensors.frozen import digest
from umbel.tensors.layout import DTYPES, SETTINGS, Array, is_float, matches
from umbel.tensors.placeholder import is_placeholder


class InitialError(FieldError):
    """An error that says in one line why `initial` did not return a usable model."""


class JobRefused(FieldError):
    """The error that the client cannot train in this job, wherever the initial model comes from."""


class MakesModel(Protocol):
    """A client, or the job's code in a role that has `initial`."""

    def initial(self, ctx: Context) -> Mapping[str, Any]: ...


class InitialModel(NamedTuple):
    """The model that the client's `initial` has returned, sorted by the kind of tensor.

    Attributes:
        arrays: All arrays that are not frozen.
        frozen: The digest of each frozen array.
        frozen_bytes: The total size of the frozen arrays.
        aliases: For each omitted name of a tied tensor, the name that is used instead.
        private: All names of the private tensors.
        specs: The type and shape of each shared or frozen tensor.
        tied: The groups of names that refer to the same shared or frozen tensor.
        settings: See `Tensors`.
    """

    arrays: dict[str, Array]
    buffers: list[str]
    frozen: dict[str, str]
    frozen_bytes: int
    aliases: dict[str, str]
    private: frozenset[str]
    specs: dict[str, tuple[str, tuple[int, ...]]]
    tied: Sequence[Sequence[str]] = ()
    settings: str = ""

    @property
    def all_names(self) -> list[str]:
        return sorted({*self.specs, *self.aliases, *self.private})


def make(
    app: MakesModel,
    seed: int,
    config: Mapping[str, Any],
    local: Iterable[str] = (),
    *,
    views: bool = False,
    values: bool = True,
) -> InitialModel:
    """Calls the client's `initial`, and sorts the tensors that it returns. Its exceptions are propagated.

    Args:
        local: The patterns of private parameters. Frozen weights that match become private parameters too.
        views: Whether the arrays may be views of the client's memory, because the client will not train.
        values: Whether the values are needed. If not, the arrays may hold anything.

    Raises:
        InitialError: The returned model is invalid.
    """
    patterns = list(local)
    returned = call_initial(app, seed, config, patterns, views=views, values=values)
    _check_patterns([name for name in returned if isinstance(name, str)], patterns)
    aliases = _aliases(returned, patterns)
    private = frozenset(name for name in returned if matches(str(aliases.get(name, name)), patterns))
    _check_memory(returned, private)
    tied = [names for names in returned.tied if private.isdisjoint(names)] if isinstance(returned, Tensors) else []
    settings = returned.settings if isinstance(returned, Tensors) else ""
    returned = {name: value for name, value in returned.items() if name not in aliases}
    frozen_arrays = {
        n: as_array(v.array) for n, v in returned.items() if isinstance(v, Frozen) and not matches(n, patterns)
    }
    arrays = {name: _array(name, value, values) for name, value in returned.items() if name not in frozen_arrays}
    if not arrays:
        raise InitialError("every weight of the model is frozen; unfreeze at least one weight")
    buffers = [name for name, value in returned.items() if isinstance(value, Buffer)]
    frozen_bytes = sum({array.ctypes.data: array.nbytes for array in frozen_arrays.values()}.values())
    frozen = {name: returned[name].digest or digest(array) for name, array in frozen_arrays.items()}
    specs = {name: (a.dtype.name, a.shape) for name, a in (arrays | frozen_arrays).items() if name not in private}
    return InitialModel(
        arrays=arrays,
        buffers=buffers,
        frozen=frozen,
        frozen_bytes=frozen_bytes,
        aliases=aliases,
        private=private,
        specs=specs,
        tied=tied,
        settings=settings,
    )


def list_modules(imported_elsewhere: Sequence[str], reference: str, paths: Iterable[str]) -> list[str]:
    """Returns the files in the job's folder that its code has imported, in another process or else in this one."""
    return job_code.name_in_folder(imported_elsewhere or job_code.list_imported_files(), reference, paths)


def call_initial(
    app: MakesModel, seed: int, config: Mapping[str, Any], patterns: Sequence[str], *, views: bool, values: bool = True
) -> Mapping[str, Any]:
    """Returns the tensors as the client has made them. See `make`."""
    seed_globals(seed, 0, "")
    call = Call(only_initial=views, without_values=not values, local_parameters=tuple(patterns))
    returned = app.initial(changed(Context(config=config, seed=seed), call))
    if not isinstance(returned, Mapping) or not returned:
        raise InitialError(f"`initial` returned {type(returned).__name__}; return a dict of arrays by name")
    return returned


def converted(maker: ModelMaker, files: Sequence[Path]) -> tuple[dict[str, Array] | None, bool]:
    """Returns the tensors that the app's library finds in a checkpoint under other names, or None if no library reads
    it, and whether the library expects all tensors that are there. Call it after `make`. Raises JobRefused."""
    try:
        return (maker.convert(files) if files else None) or (None, False)
    except Unsupported as error:
        raise JobRefused(str(error), field="spec.model.initial.uri") from None
    except Exception as error:  # each library has its own exceptions
        fault = f"the model's library cannot load it ({described(error)})"
        raise JobRefused(
            f"{fault}; remove spec.model.initial and load it in your code", field="spec.model.initial.uri"
        ) from None


def check_job(
    maker: ModelMaker,
    training: Mapping[str, Any],
    seed: int,
    config: Mapping[str, Any],
    local: Sequence[str],
    *,
    made: bool,
) -> None:
    """Checks before the job starts that its code can train in it. A silo learns the strategy only in round 1.

    Args:
        training: Fields of a round's context, plus ``zeros`` for `Adapter.check_model`, and ``evaluates_initial``.
        made: Whether `make` was called before, so that the model is checked too.

    Raises:
        JobRefused: The code cannot train in this job.
    """
    fields = dict(training)
    try:
        maker.check_evaluation(fields.pop("evaluation_job", None))
    except Unsuitable as error:
        raise JobRefused(error.text_without_field, field=error.manifest_field) from None
    if not training["rounds"]:
        return
    name = fields["strategy"]
    zeros = fields.pop("zeros", None)
    fields.pop("noisy_metrics", None)
    evaluates_initial = fields.pop("evaluates_initial", False)
    pulls = strategies.has(name, Trait.PERSONAL_MODEL) and fields["strategy_parameters"].get("lambda")
    additions = GradientAdditions(
        anchor={} if pulls else None, correction={} if strategies.has(name, Trait.PLAIN_SGD) else None
    )
    single = strategies.has(name, Trait.SINGLE_UPDATES)
    call = Call(gradient_additions=additions, local_parameters=local, single_updates=single)
    job = changed(Context(config=config, seed=seed, **fields), call)
    try:
        maker.check_training(job, zeros, made=made)
        if made and evaluates_initial:
            maker.check_initial_evaluation()
    except Unsupported as error:
        raise JobRefused(error.text_without_field, field=error.manifest_field) from None


def _check_patterns(names: list[str], patterns: list[str]) -> None:
    """Each pattern has to match, because a mistyped one would send what it was meant to keep."""
    for pattern in patterns:
        if not any(matches(name, [pattern]) for name in names):
            close = ", ".join(get_close_matches(pattern, names, n=3, cutoff=0))
            raise InitialError(
                f"matches no tensor of the model with {pattern!r}; correct or remove this "
                f"pattern (the closest names: {close})",
                field="spec.model.localParameters",
            )


def _aliases(returned: Mapping[str, Any], patterns: list[str]) -> dict[str, str]:
    """Tied weights keep their first name. If a pattern matches any name of a tensor, it keeps only such names."""
    aliases: dict[str, str] = {}
    for names in returned.tied if isinstance(returned, Tensors) else ():
        shared = names if isinstance(returned[names[0]], Buffer | Frozen) else names[:1]
        kept = [name for name in names if matches(name, patterns)] or shared
        aliases |= {name: kept[0] for name in names if name not in kept}
    return aliases


def _check_memory(returned: Mapping[str, Any], private: frozenset[str]) -> None:
    """Refuses a shared tensor that is a view of a private one, such as its transpose."""
    of_torch = {name: value.data_ptr() for name, value in returned.items() if hasattr(value, "data_ptr")}
    addresses = returned.addresses if isinstance(returned, Tensors) else of_torch
    owners = {address: name for name, address in addresses.items() if address and name in private}
    for name, address in addresses.items():
        if address in owners and name not in private:
            raise InitialError(
                f"{name!r} has the same values as the private {owners[address]!r}; add it",
                field="spec.model.localParameters",
            )


def check_private(made: InitialModel, shared: Iterable[str]) -> None:
    """Checks that the job's model does not contain a private tensor under another name.

    Args:
        shared: The names in the job's model.

    Raises:
        InitialError: One of these names is tied to a private tensor.
    """
    for name in shared:
        if name in made.private and name in made.aliases:
            raise InitialError(f"{name!r} is tied to a private tensor; add it", field="spec.model.localParameters")


def _array(name: Any, value: Any, finite: bool) -> Array:
    if not isinstance(name, str):
        raise InitialError(f"`initial` returned the name {name!r}; names must be strings")
    if isinstance(value, Mapping):
        inner = next(iter(value), "weight")
        raise InitialError(f"`initial` returned {name!r} as a mapping; use flat names, like {f'{name}.{inner}'!r}")
    try:
        array = np.asarray(as_array(value.array if isinstance(value, Buffer | Frozen) else value), order="C")
    except Exception as error:  # an array type of another library may raise anything
        raise InitialError(f"`initial` returned {name!r}, which is not an array: {error}") from error
    if array.dtype.name not in DTYPES:
        raise InitialError(f"`initial` returned {name!r} as {array.dtype}; use one of {', '.join(DTYPES)}")
    if finite and is_float(array.dtype) and not np.isfinite(array).all():
        raise InitialError(f"`initial` returned {name!r} with a NaN or infinite value")
    return array


def without_private(
    arrays: Mapping[str, Array], buffers: Iterable[str], local: Iterable[str]
) -> tuple[dict[str, Array], list[str]]:
    """Returns arrays and buffers without those that stay in the silos. Raises InitialError if none are left."""
    patterns = list(local)
    left = {name: array for name, array in arrays.items() if not matches(name, patterns)}
    if not left:
        raise InitialError(
            "matches every tensor; at least one tensor must be shared", field="spec.model.localParameters"
        )
    return left, [name for name in buffers if name in left]


def _config(text: str) -> Any:
    """Reads the config from JSON or from @FILE, because it may be too long for an argument."""
    return json.loads(Path(text[1:]).read_text("utf-8") if text.startswith("@") else text)


def _parse(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m umbel.client.initial", description=__doc__)
    parser.add_argument("--client", required=True)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--config", type=_config, default={}, help="JSON, or @ and the name of a file that holds it")
    parser.add_argument("--path", action="append", default=[])
    parser.add_argument("--local-parameters", type=json.loads, default=[])
    parser.add_argument("--training", type=_config, help="the strategy and the rounds, for `check_job`")
    parser.add_argument("--optional", action="store_true", help="write nothing if the client has no `initial`")
    parser.add_argument("--checkpoint", type=Path, nargs="*", help="write only the values converted from these files")
    parser.add_argument("--without-values", action="store_true", help="let a torch factory skip its weights")
    parser.add_argument("--out", type=Path, required=True)
    return parser.parse_args(arguments)


def main(arguments: list[str] | None = None) -> int:
    """Returns the exit code. A fault is in the last line of stderr, after the traceback if the user's code raised."""
    given = _parse(arguments)
    own_folder = str(given.out.parent) if workdir.is_read_only() else ""
    try:
        # A script's imports are watched in its own process.
        watched = contextlib.nullcontext() if is_script(given.client) else shared_imports.watched(given.path)
        with prepared(UserProcess(StartedBy.SERVER, (own_folder, ""))), watched:
            maker = load_code(given.client, given.path).make_model_maker(ModelRequest(given.training or {}))
        check = partial(
            check_job,
            maker,
            training=given.training,
            seed=given.seed,
            config=given.config,
            local=given.local_parameters,
        )
        if given.training:
            check(made=False)  # a job that starts from a file goes on if `initial` fails
        views = given.checkpoint is not None
        values = not given.without_values
        made = make(maker, given.seed, given.config, given.local_parameters, views=views, values=values)
        if given.training:
            check(made=True)
        if given.optional and is_placeholder(made.arrays):  # the job's model is the file's
            return 0
        arrays, buffers = without_private(made.arrays, made.buffers, given.local_parameters)
        private = sum(array.nbytes for name, array in made.arrays.items() if name not in arrays)
        description = {
            "buffers": buffers,
            "frozen": made.frozen,
            "stays": private + made.frozen_bytes,
            "aliases": made.aliases,
            "umbel.modules": list_modules(maker.imported_elsewhere, given.client, given.path),
            **maker.describe(made.frozen_bytes),
        }
        if given.checkpoint is not None:
            by_library, expected = converted(maker, given.checkpoint)
            arrays = by_library or {}
            names = made.all_names if by_library is None else []
            description |= {"umbel.specs": made.specs, "umbel.tied": made.tied, "umbel.all_names": names}
            description["umbel.expected"] = expected and not made.private
        metadata = {name: json.dumps(value) for name, value in description.items()}
        write_tensors(given.out, arrays, {**metadata, SETTINGS: made.settings})
    except KeyboardInterrupt:
        raise
    except BaseException as error:  # includes sys.exit and panics of extension modules
        return _report_error(error, optional=given.optional, has_script=is_script(given.client))
    return 0


def _report_error(error: BaseException, *, optional: bool, has_script: bool) -> int:
    """Prints why no model was made, and returns the exit code."""
    if code := code_of(error):
        return _refused(error, f"{code.name}: {error}", exit_codes.MISCONFIGURED)
    if isinstance(error, JobRefused):
        return _refused(error, str(error), exit_codes.MISCONFIGURED)
    if not isinstance(error, LoadError | InitialError | Unsupported):
        traceback.print_exception(error)
        return _refused(error, f"`initial` raised {described(error)} ({place_of(error)})")
    if error.__cause__ is not None and not isinstance(error.__cause__, ImportError | SystemExit):
        traceback.print_exception(error.__cause__)
    if isinstance(error, Unsupported) and optional and not has_script:
        return 0
    script_error = error.__context__
    if isinstance(script_error, Unsuitable) and has_script:
        return _refused(error, str(error), exit_codes.SCRIPT_REFUSED)
    if isinstance(script_error, ScriptFailed):
        lacks_package = exception_text(script_error).startswith(ModuleNotFoundError.__name__)
        exit_code = exit_codes.SCRIPT_LACKS_PACKAGE if lacks_package else exit_codes.SCRIPT_FAILED
        return _refused(error, str(error), exit_code)
    return _refused(error, str(error))


def _refused(error: BaseException, text: str, code: int = 1) -> int:
    """Reports the fault, and returns the exit code."""
    InitialFault.of(error).report(text)
    return code


def _end(code: int) -> None:
    """Ends the process, even if the user's code has left a thread that would keep it alive."""
    if any(thread is not threading.main_thread() and not thread.daemon for thread in threading.enumerate()):
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)
    sys.exit(code)


if __name__ == "__main__":
    lifeline.hold()
    forks.inherit()
    _end(main())
