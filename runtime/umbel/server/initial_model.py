"""Finds the model with which a new job begins: a file that the job names, or what the app's `initial` returns.

The app is user code. It runs in a child process without data, so that it cannot reach the memory of the server.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import json
import os
import sys
import tempfile
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np
from safetensors import SafetensorError, safe_open

from umbel.aggregation.accumulator import BLOCK
from umbel.aggregation.checks import is_finite
from umbel.common import exit_codes
from umbel.common.failure import describe_end
from umbel.errors import UmbelError
from umbel.job import FederatedJob
from umbel.manifest import rules
from umbel.manifest.traits import Trait
from umbel.server.storage import model_uri, shards
from umbel.server.storage.tensors import CODES, read_arrays
from umbel.tensors.frozen import digest
from umbel.tensors.layout import DTYPES, HALVES, Array, Layout, is_float
from umbel.wire import forks
from umbel.wire.spawn import Command, spawn

INITIAL_SECONDS = 600
READABLE = tuple(CODES[name] for name in DTYPES)  # safetensors' names of the types that a model may have


class InitialModelError(UmbelError):
    """The error that there is no initial model. The text says why in one line."""


class UnfitClient(InitialModelError):
    """The error that the app cannot train in this job, so a file cannot stand in for its `initial`."""


@dataclass(frozen=True, slots=True)
class LoadedModel:
    """A model as a file or the app's `initial` has given it.

    ``arrays``: the tensors by name. ``buffers``: the names of those that are not trained. ``frozen``: digests of
    weights that every silo has already, by name. ``marked``: whether the source says which tensors are buffers; files
    of other programs do not. ``aliases``: for other names of tied tensors, the name that stands for them.
    ``dtypes``: the job's types of those tensors that the file has in lower precision, by name.
    ``in_file_precision``: the same model with nothing widened, as 0.2.0 read it.
    """

    arrays: Mapping[str, Array]
    buffers: list[str]
    frozen: Mapping[str, str] = field(default_factory=dict)
    marked: bool = True
    aliases: Mapping[str, str] = field(default_factory=dict)
    dtypes: Mapping[str, str] = field(default_factory=dict)
    in_file_precision: LoadedModel | None = None

    def layout(self, names: Iterable[str]) -> Layout:
        """Returns the job's layout of these tensors. Packing converts them, so no second model is held in memory."""
        buffers, arrays = set(self.buffers), self.arrays
        specs = ((n, self.dtypes.get(n, arrays[n].dtype.name), arrays[n].shape, n in buffers) for n in names)
        return Layout.build(specs).with_frozen(self.frozen)


async def initial_model(
    job: FederatedJob, paths: list[str], folders: Iterable[Path] = (), temporary: Path | None = None
) -> LoadedModel:
    """Returns the model that ``spec.model.initial`` names.

    ``paths``: folders from which the app is imported. ``folders``: where a relative path to a model file is looked up.
    ``temporary``: the folder for temporary files, if not the system's. Raises InitialModelError or ModelUriError.
    """
    initial = job.spec.model.initial
    if initial.from_ != "Checkpoint":
        made = await from_app(job, paths, temporary)
        assert made is not None, "it is not optional"
        return made
    found = from_file(str(initial.uri), folders, temporary)
    if not needs_app(found, job):  # its framework may not fit into the server's memory
        return found
    try:
        return fitted(found, await from_app(job, paths, temporary, found))
    except UnfitClient:
        raise
    except InitialModelError as error:
        print(f"umbel: {without_app(found, job, str(error))}", file=sys.stderr)
        return found


def needs_app(found: LoadedModel, job: FederatedJob) -> bool:
    """Whether only the app's `initial` can tell which of a file's tensors are buffers, frozen or private."""
    return not found.marked or bool(job.spec.model.local_parameters)


def without_app(found: LoadedModel, job: FederatedJob, fault: str) -> str:
    """Returns the warning for a job that starts from a file although `initial` has failed. Raises InitialModelError if
    its result could be wrong: only the plain mean treats weights and buffers alike."""
    if "spec.model.localParameters" in fault:
        raise InitialModelError(fault)
    if found.marked:
        return f"{fault}; the file of spec.model.initial is used as it is"
    unknown = (
        f"{fault}; so the buffers in the file of spec.model.initial are unknown: let `initial` work without network, "
        "data and GPU, or name them in the file's metadata `buffers`, as a JSON list"
    )
    strategy = job.spec.strategy
    if not rules.has(strategy.name, Trait.PLAIN_MEAN) or strategy.parameters.get("serverLearningRate", 1) != 1:
        raise InitialModelError(unknown)
    return unknown


def fitted(found: LoadedModel, app: LoadedModel | None) -> LoadedModel:
    """Returns a file's model with the app's names and buffers, and without the frozen weights that every silo has.

    Half precision is widened to the app's type, or each round would round small updates away. If the app has no
    `initial`, the file is used as it is.
    """
    if app is None:
        return found
    named = _without_prefix(found.arrays, {*app.arrays, *app.frozen}, app.aliases)
    given = {app.aliases.get(name, name): array for name, array in named.items() if app.aliases.get(name) not in named}
    if found.marked:
        return LoadedModel(given, [name for name in found.buffers if name in given], found.frozen)

    def without(frozen: Mapping[str, str]) -> LoadedModel:
        arrays = {name: array for name, array in given.items() if name not in frozen}
        return LoadedModel(arrays, [name for name in app.buffers if name in arrays], frozen) if arrays else found

    same = {n: d for n, d in app.frozen.items() if n not in given or digest(given[n]) == d}
    halves = {name: array for name, array in given.items() if array.dtype.name in HALVES and name not in same}
    widened = {n: d for n, d in app.frozen.items() if n in halves and digest(halves[n].astype(np.float32)) == d}
    wide = {name: array.dtype.name for name, array in app.arrays.items() if array.dtype.name in ("float32", "float64")}
    dtypes = {name: wide[name] for name in halves if name in wide}
    return replace(without(same | widened), dtypes=dtypes, in_file_precision=without(same))


def _without_prefix(arrays: Mapping[str, Array], names: set[str], aliases: Mapping[str, str]) -> Mapping[str, Array]:
    """Returns the arrays with the app's names, if the file's names differ only by a prefix that all have. Wrappers add
    one, such as ``module.`` or ``_orig_mod.``."""
    parts = min(arrays, default="").split(".")
    for prefix in ("".join(f"{part}." for part in parts[:length]) for length in range(len(parts))):
        short = {name.removeprefix(prefix): array for name, array in arrays.items() if name.startswith(prefix)}
        if len(short) == len(arrays) and names <= {aliases.get(name, name) for name in short}:
            return short
    return arrays


def from_file(uri: str, folders: Iterable[Path] = (), temporary: Path | None = None) -> LoadedModel:
    """Returns the model in the file, the shards or the folder at a URI. The other arguments are those of
    `initial_model`. Raises ModelUriError or InitialModelError."""
    with _scratch_in(temporary) as scratch:
        path = model_uri.fetch(uri, Path(scratch), folders)
        try:
            return read_safetensors(path)
        except ValueError as error:
            raise InitialModelError(f"{model_uri.INITIAL}: {error}") from None


def _scratch_in(folder: Path | None) -> tempfile.TemporaryDirectory[str]:
    """Its files stay mapped after they are deleted. On NFS the folder cannot be removed until then."""
    return tempfile.TemporaryDirectory(
        prefix="umbel-initial-", dir=folder and folder.resolve(), ignore_cleanup_errors=True
    )


async def from_app(
    job: FederatedJob, paths: list[str], temporary: Path | None = None, file: LoadedModel | None = None
) -> LoadedModel | None:
    """Run the app's `initial` in a child process. Raises InitialModelError.

    ``file``: the model with which the job starts. Then the arrays are empty, and the result is None if the app has no
    `initial`.
    """
    with _scratch_in(temporary) as scratch:
        out = Path(scratch) / "initial.safetensors"
        config = Path(scratch) / "config.json"
        config.write_text(json.dumps(dict(job.spec.app.config)), "utf-8")
        training = Path(scratch) / "training.json"
        training.write_text(json.dumps(training_of(job, file)), "utf-8")
        arguments = [
            *("--client", job.spec.app.reference),
            *("--seed", str(job.spec.seed)),
            *("--config", f"@{config}"),
            *("--local-parameters", json.dumps(list(job.spec.model.local_parameters))),
            *(item for path in paths for item in ("--path", path)),
            *("--out", str(out)),
            *("--training", f"@{training}"),
        ]
        if file is not None:
            arguments += ["--optional", "--names-only"]
        code, stderr = await _run_initial(arguments)
        if code != 0:
            kind = UnfitClient if code == exit_codes.MISCONFIGURED else InitialModelError
            raise kind(_fault_of_app(stderr.decode(errors="replace"), code))
        return None if file is not None and not out.exists() else read_safetensors(out)


def training_of(job: FederatedJob, file: LoadedModel | None = None) -> dict[str, Any]:
    """Returns what `check_job` has to know of the job and of the ``file`` with which it starts, as JSON values."""
    name = job.spec.strategy.name
    parameters = rules.complete(name, job.spec.strategy.parameters) if name in rules.STRATEGIES else {}
    zeros = file and [tensor for tensor, array in file.arrays.items() if not (array.flat[:1].any() or array.any())]
    return {"strategy": name, "strategy_parameters": parameters, "rounds": job.spec.rounds.total, "zeros": zeros}


async def _run_initial(arguments: list[str]) -> tuple[int, bytes]:
    """Returns the exit code and the standard error of the process. Raises InitialModelError if it takes too long."""
    server, stderr = forks.for_user_code(), asyncio.StreamReader()
    reading, writing = os.pipe()
    with io.FileIO(reading) as pipe:
        try:
            command = Command("umbel.client.initial", arguments, os.environ, (None, None, writing), fork_server=server)
            child = await spawn(command, server)
        finally:
            os.close(writing)
        try:
            loop = asyncio.get_running_loop()
            transport, _ = await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(stderr), pipe)
            with contextlib.closing(transport):
                async with asyncio.timeout(INITIAL_SECONDS):
                    written = await stderr.read()
                    return await child.wait(), written
        except TimeoutError:
            raise InitialModelError(f"the app's `initial` took longer than {INITIAL_SECONDS} s") from None
        finally:
            if child.returncode is None:
                child.kill()
                await child.wait()


def _fault_of_app(stderr: str, status: int | None) -> str:
    """Returns the child's last message as one line, and prints what it wrote before, such as a traceback.

    This may be printed, since the child has never seen any data.
    """
    before, found, fault = f"\n{stderr}".rpartition("\numbel: ")
    if written := (before if found else fault).strip("\n"):
        print(written, file=sys.stderr)
    if not found:
        how = describe_end(status) if status and status < 0 else f"ended with status {status}"
        return f"spec.app.client: the process that ran `initial` {how}"
    line = " ".join(fault.split())
    return line if line.startswith("spec.") else f"spec.app.client: {line}"


def read_safetensors(path: Path) -> LoadedModel:
    """Reads a file, or an index with its shards. The arrays are read-only views of the files, and take no memory.

    Raises ValueError if they cannot be a model.
    """
    arrays, metadata = _read_shards(path) if shards.is_index(path.name) else _read_file(path)
    with np.errstate(over="ignore", invalid="ignore"):
        for name, array in arrays.items():
            blocks = (array.reshape(-1)[start : start + BLOCK] for start in range(0, array.size, BLOCK))
            if is_float(array.dtype) and not all(map(is_finite, blocks)):
                raise ValueError(f"tensor {name!r} holds a value that is not finite; correct the file")
    frozen, aliases = (json.loads(metadata.get(key, "{}")) for key in ("frozen", "aliases"))
    buffers = _buffers(metadata.get("buffers", "[]"), list(arrays))
    return LoadedModel(arrays, buffers, frozen, "buffers" in metadata, aliases)


def _read_file(path: Path) -> tuple[dict[str, Array], Mapping[str, str]]:
    """Returns the tensors and the metadata."""
    try:
        with safe_open(str(path), framework="numpy") as file:
            metadata = file.metadata() or {}
            codes = {name: file.get_slice(name).get_dtype() for name in file.keys()}  # noqa: SIM118
    except SafetensorError as error:
        raise ValueError(model_uri.no_safetensors(path, error)) from None
    for name, code in codes.items():
        if code not in READABLE:
            raise ValueError(f"tensor {name!r} is {code}; convert it to F32, or to one of {', '.join(READABLE)}")
    return read_arrays(path, mapped=True), metadata


def _read_shards(path: Path) -> tuple[dict[str, Array], Mapping[str, str]]:
    """Returns the tensors of all shards, and the metadata of their index."""
    index, arrays = shards.read_index(path), dict[str, Array]()
    for file, names in index.shards.items():
        try:
            found, _ = _read_file(path.parent / file)
        except ValueError as error:
            raise ValueError(f"the shard {file!r}: {error}") from None
        if differing := sorted(found.keys() ^ set(names)):
            fault = f"{path.name} and the shard {file!r} disagree on whether it holds {differing[0]!r}"
            raise ValueError(f"{fault}; use the index and the shards of one checkpoint")
        arrays |= found
    return arrays, index.metadata


def _buffers(text: str, names: list[str]) -> list[str]:
    """Raises ValueError."""
    try:
        listed = json.loads(text)
    except ValueError:
        listed = None
    if not isinstance(listed, list) or not all(name in names for name in listed):
        raise ValueError("its metadata `buffers` is not a JSON list of names of its tensors; correct or remove it")
    return listed
