"""Finds the model with which a new job begins: a file that the job names, or what the app's `initial` returns.

The app is user code. It runs in a child process without data, so that it cannot reach the memory of the server.
"""

import contextlib
import json
import math
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np

from umbel.aggregation.accumulator import BLOCK
from umbel.aggregation.checks import is_finite
from umbel.common.contracts import exit_codes
from umbel.common.contracts.protocol_features import COLUMNS
from umbel.common.contracts.script_length import SCRIPT_ROUNDS
from umbel.errors import FieldError
from umbel.job import FederatedJob
from umbel.manifest import strategies
from umbel.manifest.fields.rounds import LOSS
from umbel.manifest.traits import Trait
from umbel.privacy import counts
from umbel.sdk.data_names import NO_NAMES, DataNames, listed, names_in, names_of_file
from umbel.sdk.plain_numbers import find_lone_test_silo, list_pooled_only, select_metrics_of_classes
from umbel.server import initial_process
from umbel.server.storage import model_files, model_uri, shards
from umbel.sizing.job import PROCESS_BYTES
from umbel.sizing.machine import container_limit
from umbel.sizing.need import MIB
from umbel.tensors.checkpoint_names import more_layers, untied, without_prefix
from umbel.tensors.frozen import ScriptFrozen, digest
from umbel.tensors.layout import SETTINGS, WRAPPERS, Array, Layout, is_float

OF_SCRIPT = "umbel.initial"  # in the metadata of a file of `umbel initial`
NO_GPU = (
    "the server runs the script up to its loop, on a hub with no GPU and no data but spec.app.sample. Correct "
    "the script, or if it needs more, write its initial model with `umbel initial`"
)
NOT_CACHED = "couldn't find them in the cached files"  # transformers' words for a model that it cannot download
INITIAL_SECONDS = 600
SPOOL_CHECK_BYTES = 640 * MIB  # torch with transformers takes about 450 MiB


class InitialModelError(FieldError):
    """No initial model is available. The message says why in one line."""


class UnfitClient(InitialModelError):
    """The error that the app cannot train in this job, so a file cannot stand in for its `initial`."""


class PackageMissing(InitialModelError):
    """The error that the script imports a package which is not installed."""


class ScriptRefused(InitialModelError):
    """The error that the script uses Umbel wrongly. Its text already has the remedy."""


@dataclass(frozen=True, slots=True)
class LoadedModel:
    """A model that was read from a file or returned by the app's `initial`.

    Attributes:
        arrays: The tensors by name. If the job starts from a file, the app's model has only the tensors that its
            library has converted from that file.
        buffers: The names of the tensors that are not trained.
        frozen: Digests of the weights that every silo already has, by name.
        marked: Whether the source says which tensors are buffers. Files from other programs do not.
        aliases: Maps each other name of a tied tensor to the name that represents the tensor.
        dtypes: The job's types by tensor name, where they may differ from the file's.
        in_file_precision: The model with the file's own tensors and types, as version 0.2.0 read it.
        files: The files that the arrays come from.
        specs: The type and shape that the app reports for each shared or frozen tensor.
        warning: Describes the parts of the file that the app does not use.
        tied: The app's groups of names that refer to one tensor.
        all_names: All of the app's tensor names, including private ones. Empty if its library has compared the names.
        expected: Whether the app's library expects every tensor of the file, even the tensors that it does not use.
        script_rounds: The rounds of the script's loop on the sample, or 0 if they are unknown.
    """

    arrays: Mapping[str, Array]
    buffers: list[str]
    frozen: Mapping[str, str] = field(default_factory=dict)
    marked: bool = True
    aliases: Mapping[str, str] = field(default_factory=dict)
    dtypes: Mapping[str, str] = field(default_factory=dict)
    in_file_precision: LoadedModel | None = None
    files: tuple[Path, ...] = ()
    specs: Mapping[str, tuple[str, Sequence[int]]] = field(default_factory=dict)
    names: DataNames = NO_NAMES  # that the file has stored
    columns: tuple[str, ...] = ()  # its features, if the silos had agreed on them without a declaration
    warning: str = ""
    tied: Sequence[Sequence[str]] = ()
    all_names: Sequence[str] = ()
    expected: bool = False
    of_script: str = ""  # in a file of `umbel initial`: what `made_with` has returned
    settings: str = ""  # as in `Layout`
    modules: Sequence[str] = ()  # the files in the job's folder that the app has imported
    script_frozen: ScriptFrozen = field(default_factory=ScriptFrozen)
    script_rounds: int = 0

    def layout(self, names: Iterable[str]) -> Layout:
        """Returns the job's layout of these tensors. Packing converts them, so no second model is held in memory."""
        buffers = set(self.buffers)
        arrays = self.arrays
        specs = ((n, self.dtypes.get(n, arrays[n].dtype.name), arrays[n].shape, n in buffers) for n in names)
        return replace(Layout.build(specs).with_frozen(self.frozen), settings=self.settings)


async def initial_model(
    job: FederatedJob,
    paths: list[str],
    folders: Iterable[Path] = (),
    temporary: Path | None = None,
    *,
    check: bool = False,
) -> LoadedModel:
    """Returns the model that ``spec.model.initial`` names.

    Args:
        paths: The folders from which the app is imported.
        folders: The folders in which a relative path to a model file is looked up.
        temporary: The folder for temporary files, or None for the system's.
        check: Compare a file with the app even if a server would not.

    Raises:
        InitialModelError: The model cannot be created, or does not fit the job.
        ModelUriError: The model file cannot be fetched.
    """
    initial = job.spec.model.initial
    if initial.from_ != "Checkpoint":
        try:
            app_model = await from_app(job, paths, temporary)
        except InitialModelError as error:
            if job.spec.app.script and not isinstance(error, UnfitClient | ScriptRefused):
                raise InitialModelError(f"{error}; {_choose_script_remedy(error)}") from None
            raise
        assert app_model is not None, "it is not optional"
        return app_model
    with opened(str(initial.uri), folders, temporary) as file_model:
        check_names(file_model, job)
        if file_model.of_script and job.spec.app.script and not check:
            return file_model  # the silos compare it with their scripts' models
        memory = math.inf if check or needs_app(file_model, job) else _spare_memory(job)
        try:
            app = await from_app(job, paths, temporary, file_model, memory)
        except UnfitClient:
            raise
        except InitialModelError as error:
            if error.manifest_field == "spec.model.localParameters":
                raise
            print(f"umbel: {without_app(file_model, job, str(error))}", file=sys.stderr)
            return replace(file_model, settings="")  # they are another job's
        try:
            model = fitted(file_model, app)
        except InitialModelError as error:
            if file_model.of_script:
                raise InitialModelError(f"{error}, or regenerate it with `umbel initial`") from None
            raise
        if model.warning:
            print(f"umbel: {model.warning}", file=sys.stderr)
        if app is None:
            return model
        if not app.script_frozen.send_frozen:
            model = _without_frozen(model, app)
        return replace(model, script_frozen=app.script_frozen, script_rounds=app.script_rounds)


def _without_frozen(model: LoadedModel, app: LoadedModel) -> LoadedModel:
    """Returns a file's model without the weights that a script with ``send_frozen=False`` keeps in the silos.

    Raises:
        InitialModelError: The file has other values for one of them, or the digest of other values.
    """
    for name, expected in sorted(app.frozen.items()):
        if name in model.arrays and digest(model.arrays[name].astype(app.specs[name][0], copy=False)) != expected:
            raise InitialModelError(
                f"{model_uri.INITIAL}: would replace the frozen weight {name!r}, which send_frozen=False keeps in the "
                "silos; load the file in the script and remove spec.model.initial, or remove that argument"
            )
        if model.frozen.get(name, expected) != expected:
            raise InitialModelError(
                f"{model_uri.INITIAL}: was created with different values of the frozen weight {name!r} than the "
                "script has; load the same values in the script, or specify a file that was created with this "
                "script's values"
            )
    arrays = {name: array for name, array in model.arrays.items() if name not in app.frozen}
    return replace(model, arrays=arrays, buffers=[name for name in model.buffers if name in arrays], frozen=app.frozen)


def made_with(job: FederatedJob) -> str:
    """Returns the settings that `umbel initial` applies to a model, and that the server therefore cannot."""
    return f"spec.seed {job.spec.seed} and spec.model.localParameters {sorted(job.spec.model.local_parameters)}"


def check_names(found: LoadedModel, job: FederatedJob) -> None:
    """Checks that the job gives the file's weights the meaning that they were trained with.

    Raises:
        InitialModelError: The script's settings, the features, the classes or the preparation differ.
    """
    if job.spec.app.script and found.of_script not in ("", made_with(job)):
        remedy = (
            "keep these settings, or regenerate the file with `umbel initial`; to compare seeds, remove "
            "spec.model.initial"
        )
        raise InitialModelError(f"{model_uri.INITIAL}: was created with {found.of_script}; {remedy}")
    stored = found.names
    declared = names_in(job.spec.settings().common)
    if found.columns and not declared.features:  # they are compared with the silos' columns
        stored = replace(stored, features=())
    for kind in ("features", "classes"):
        names = getattr(stored, kind)
        if names and names != getattr(declared, kind):
            fault = f"the model of spec.model.initial has the {kind} {listed(names)}"
            raise InitialModelError(f"spec.data.{kind}: {fault}; declare these, in this order (see umbel.read_names)")
    if stored.prepared_json not in ("", declared.prepared_json):
        fault = "the model of spec.model.initial was trained with the result of its own preparation"
        raise InitialModelError(f"spec.prepare: {fault}; set it to {{fromModel: true}}")


def needs_app(found: LoadedModel, job: FederatedJob) -> bool:
    """Whether only the app's `initial` can tell which of a file's tensors are buffers, frozen or private."""
    return not found.marked or bool(job.spec.model.local_parameters)


def _spare_memory(job: FederatedJob) -> float:
    """Returns the bytes for an `initial` that the job can do without. Beyond its limit, the whole container would be
    killed. With the spool, they must not grow with the model."""
    return max(0, min(container_limit() - PROCESS_BYTES, SPOOL_CHECK_BYTES if job.spec.server.spool else math.inf))


def without_app(found: LoadedModel, job: FederatedJob, fault: str) -> str:
    """Returns the warning for a job that starts from a file although `initial` has failed.

    Raises:
        InitialModelError: The job's result could be wrong, because only the plain mean treats weights and buffers
            alike.
    """
    if found.marked:
        return f"{fault}; the file of spec.model.initial is used as is, and is not compared with your model"
    unknown = (
        f"{fault}; so the buffers in the file of spec.model.initial are unknown: make `initial` work without network, "
        "data or GPU, or list the buffers in the file's metadata `buffers`, as a JSON list"
    )
    strategy = job.spec.strategy
    if not strategies.has(strategy.name, Trait.PLAIN_MEAN) or strategy.parameters.get("serverLearningRate", 1) != 1:
        raise InitialModelError(unknown)
    return unknown


def fitted(found: LoadedModel, app: LoadedModel | None) -> LoadedModel:
    """Returns the app's tensors with the file's values, and without the frozen weights that every silo has.

    A file that names its buffers says itself which tensors are buffers or frozen. If the app has no `initial`, the
    file is used as it is. Raises InitialModelError.
    """
    if app is None:
        return found
    converted = {} if found.marked else app.arrays
    named = without_prefix({**found.arrays, **converted}, set(app.specs), app.aliases)
    given = {app.aliases.get(name, name): array for name, array in named.items() if app.aliases.get(name) not in named}
    _check_values(given, app, found.marked)
    fault = untied(named, app.tied) or more_layers(named, app.all_names)
    if fault:
        raise InitialModelError(f"{model_uri.INITIAL}: {fault}")
    if found.marked:
        return _in_types_of(app, found, given)

    def of(names: Iterable[str], frozen: Mapping[str, str]) -> LoadedModel:
        arrays = {name: given[name] for name in names if name not in frozen}
        buffers = [name for name in app.buffers if name in arrays]
        return LoadedModel(arrays, buffers, frozen, settings=app.settings, modules=app.modules)

    def same(convert: bool) -> dict[str, str]:
        values = ((n, given[n].astype(app.specs[n][0], copy=False) if convert else given[n]) for n in in_both)
        other = {name for name, array in values if digest(array) != app.frozen[name]}
        return {name: value for name, value in app.frozen.items() if name not in other}

    in_both = given.keys() & app.frozen.keys()
    dtypes = {name: dtype for name, (dtype, _) in app.specs.items()}
    model = of((name for name in given if name in app.specs), same(convert=True))
    return replace(model, dtypes=dtypes, in_file_precision=of(given, same(convert=False)), warning=_unused(given, app))


def _in_types_of(app: LoadedModel, found: LoadedModel, given: Mapping[str, Array]) -> LoadedModel:
    """Fits a file that names its buffers. Those of older versions have the prefixes of wrappers in their names."""
    specs = {name: app.specs.get(name) or app.specs.get(WRAPPERS.sub("", name)) for name in given}
    app_dtypes = {name: spec[0] for name, spec in specs.items() if spec}
    dtypes = {
        name: dtype for name, dtype in app_dtypes.items() if is_float(np.dtype(dtype)) and is_float(given[name].dtype)
    }

    def of(arrays: Mapping[str, Array], **more: Any) -> LoadedModel:
        buffers = [name for name in found.buffers if name in arrays]
        model = LoadedModel(arrays, buffers, found.frozen, columns=found.columns, **more)
        return replace(model, settings=app.settings, modules=app.modules)

    warning = _unused({name: array for name, array in given.items() if name not in app_dtypes}, replace(app, arrays={}))
    earlier = of(given, in_file_precision=found)
    return of({name: given[name] for name in app_dtypes}, dtypes=dtypes, in_file_precision=earlier, warning=warning)


def _unused(given: Mapping[str, Array], app: LoadedModel) -> str:
    """Says what is left over. It counts values, because a library may have renamed and joined the tensors."""
    names = [name for name in given if name not in app.specs]
    count = sum(given[name].size for name in names) - sum(array.size for array in app.arrays.values())
    if count <= 0 or app.expected:
        return ""
    example = "" if app.arrays else f", such as those of {names[0]!r}"
    return (
        f"{model_uri.INITIAL}: {count:,} of its values are not used{example}; check that the file is for the same model"
    )


def _check_values(given: Mapping[str, Array], app: LoadedModel, marked: bool) -> None:
    """Checks that the file has usable values for each of the app's tensors that is not frozen.

    Raises:
        InitialModelError: A tensor is missing, or its shape, type or range does not fit.
    """
    plain = {WRAPPERS.sub("", name): array for name, array in given.items()} if marked else {}  # by an older version
    values = {**plain, **given}
    remedy = "specify a checkpoint of this model, or remove spec.model.initial and load it"
    needed = [name for name in app.specs if name not in app.frozen]
    missing = [name for name in needed if name not in values]
    if missing:
        surplus = next((f" (it has {name!r})" for name in given if name not in app.specs), "")
        fault = f"lacks {len(missing)} of the model's {len(needed)} tensors, such as {missing[0]!r}{surplus}"
        raise InitialModelError(f"{model_uri.INITIAL}: {fault}; {remedy} in your code")
    for name in (name for name in app.specs if name in values):
        (dtype, shape) = app.specs[name]
        array = values[name]
        if array.shape != tuple(shape):
            fault = f"has shape {array.shape}, but {tuple(shape)} in the model; {remedy} in your code"
        elif is_float(np.dtype(dtype)) and not is_float(array.dtype) and name not in app.buffers:
            fault = f"is {array.dtype}, but {dtype} in the model; specify a checkpoint that is not quantized"
        elif dtype == "float16" and array.size and _largest(array) > float(np.finfo(np.float16).max):
            fault = "has values that are too large for the model's float16; use bfloat16 or float32"
        else:
            continue
        raise InitialModelError(f"{model_uri.INITIAL}: {name!r} {fault}")


@contextlib.contextmanager
def opened(uri: str, folders: Iterable[Path] = (), temporary: Path | None = None) -> Iterator[LoadedModel]:
    """Yields the model in the file, the shards or the folder at a URI. Its arrays outlast the context, but a download's
    ``files`` do not. The other arguments are those of `initial_model`. Raises ModelUriError or InitialModelError."""
    with _scratch_in(temporary) as scratch:
        path = model_uri.fetch(uri, Path(scratch), folders)
        try:
            file_model = read_safetensors(path)
        except ValueError as error:
            raise InitialModelError(f"{model_uri.INITIAL}: {error}") from None
        yield file_model


def from_file(uri: str, folders: Iterable[Path] = ()) -> LoadedModel:
    """Returns the model that `opened` yields."""
    with opened(uri, folders) as file_model:
        return file_model


def _scratch_in(folder: Path | None) -> tempfile.TemporaryDirectory[str]:
    """Its files stay mapped after they are deleted. On NFS the folder cannot be removed until then."""
    return tempfile.TemporaryDirectory(
        prefix="umbel-initial-", dir=folder and folder.resolve(), ignore_cleanup_errors=True
    )


def _choose_script_remedy(error: InitialModelError) -> str:
    """Says what to do about a script that has not reached its loop at the server."""
    if isinstance(error, PackageMissing):
        return "install the package, and add it to requirements.txt for the job's image"
    if NOT_CACHED in str(error):
        return "a hub's pods download nothing, so build the image with `umbel build`, which puts the model into it"
    return NO_GPU


async def from_app(
    job: FederatedJob,
    paths: list[str],
    temporary: Path | None = None,
    file: LoadedModel | None = None,
    memory: float = math.inf,
) -> LoadedModel | None:
    """Runs the app's `initial` in a child process.

    Args:
        file: The model file with which the job starts. If it is given and the app has no `initial`, the result is None.
        memory: The child is killed if it uses more than this many bytes.

    Raises:
        InitialModelError: The child did not produce a usable model.
    """
    with _scratch_in(temporary) as scratch:
        out = Path(scratch) / "initial.safetensors"
        config = Path(scratch) / "config.json"
        config.write_text(json.dumps(dict(job.spec.settings().common)), "utf-8")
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
            arguments += [
                "--optional",
                "--checkpoint",
                *(str(path.absolute()) for path in file.files if not file.marked),
            ]
            arguments += ["--without-values"] if job.spec.server.spool and not needs_app(file, job) else []
        try:
            code, stderr = await initial_process.run(arguments, INITIAL_SECONDS, memory)
        except initial_process.OverLimit as error:
            raise InitialModelError(str(error)) from None
        if code != 0:
            kinds: dict[int | None, type[InitialModelError]] = {
                exit_codes.MISCONFIGURED: UnfitClient,
                exit_codes.SCRIPT_REFUSED: ScriptRefused,
                exit_codes.SCRIPT_LACKS_PACKAGE: PackageMissing,
            }
            kind = kinds.get(code, InitialModelError)
            fault, field = initial_process.fault_of_app(stderr.decode(errors="replace"), code)
            raise kind(fault, field=field)
        return None if file is not None and not out.exists() else read_safetensors(out)


def training_of(job: FederatedJob, file: LoadedModel | None = None) -> dict[str, Any]:
    """Returns what `check_job` has to know of the job and of the ``file`` with which it starts, as JSON values."""
    name = job.spec.strategy.name
    parameters = strategies.complete(name, job.spec.strategy.parameters) if name in strategies.STRATEGIES else {}
    zeros = file and [tensor for tensor, array in file.arrays.items() if not (array.flat[:1].any() or array.any())]
    is_private_script = job.spec.app.script and job.spec.privacy.differential_privacy
    ranges = {metric.name: metric.range for metric in job.spec.metrics}
    return {
        **({"noisy_metrics": counts.counted(ranges)} if is_private_script else {}),
        "strategy": name,
        "strategy_parameters": parameters,
        "rounds": job.spec.rounds.total,
        "zeros": zeros,
        "evaluates_initial": bool(job.spec.evaluation.initial),
        **({"evaluation_job": _describe_evaluation_job(job)} if job.spec.only_evaluates else {}),
    }


def _describe_evaluation_job(job: FederatedJob) -> dict[str, Any]:
    spec = job.spec
    pooled_only = list_pooled_only(job)
    return {
        "metrics": [LOSS, *(metric.name for metric in spec.metrics)],
        "pooled_only": select_metrics_of_classes(pooled_only) if find_lone_test_silo(job) else pooled_only,
        "subgroups": dict(spec.results.subgroups or {}),
        "has_initial_file": spec.model.initial.from_ == "Checkpoint",
        "has_output": bool(spec.model.output.uri),
    }


def read_safetensors(path: Path) -> LoadedModel:
    """Reads a file, or an index with its shards. The arrays are read-only views of the files, and take no memory.

    Raises ValueError if they cannot be a model.
    """
    arrays, metadata = model_files.read(path)
    with np.errstate(over="ignore", invalid="ignore"):
        for name, array in arrays.items():
            blocks = (array.reshape(-1)[start : start + BLOCK] for start in range(0, array.size, BLOCK))
            if is_float(array.dtype) and not all(map(is_finite, blocks)):
                raise ValueError(f"tensor {name!r} contains a NaN or infinite value; correct the file")
    frozen, aliases, specs = (json.loads(metadata.get(key, "{}")) for key in ("frozen", "aliases", "umbel.specs"))
    buffers = _buffers(metadata.get("buffers", "[]"), [*arrays, *specs])
    files = [path.parent / file for file in shards.read_index(path).shards] if shards.is_index(path.name) else [path]
    marked = "buffers" in metadata
    names = names_of_file(metadata)
    file_model = LoadedModel(arrays, buffers, frozen, marked, aliases, files=tuple(files), specs=specs, names=names)
    lists = {key: json.loads(metadata.get(f"umbel.{key}", "[]")) for key in ("tied", "all_names", "modules")}
    file_model = replace(file_model, settings=metadata.get(SETTINGS, ""), **lists)
    file_model = replace(
        file_model, expected=metadata.get("umbel.expected") == "true", of_script=metadata.get(OF_SCRIPT, "")
    )
    file_model = replace(
        file_model, script_frozen=ScriptFrozen.read(metadata), script_rounds=int(metadata.get(SCRIPT_ROUNDS, 0))
    )
    return replace(file_model, columns=names.features) if COLUMNS in metadata else file_model


def _buffers(text: str, names: list[str]) -> list[str]:
    """Parses the ``buffers`` metadata of a model file.

    Raises:
        ValueError: ``text`` is not a JSON list of tensor names from ``names``.
    """
    try:
        listed = json.loads(text)
    except ValueError:
        listed = None
    if not isinstance(listed, list) or not all(name in names for name in listed):
        raise ValueError("its metadata `buffers` is not a JSON list of names of its tensors; correct or remove it")
    return listed


def _largest(array: Any) -> float:
    """Returns the largest absolute value, without a copy of the array."""
    return max(float(array.max()), -float(array.min()))
