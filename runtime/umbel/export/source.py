"""Finds the model to export, its record, and the settings with which its job has built it."""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from umbel.common.contracts import job_states
from umbel.common.contracts.job_code import digest_of, job_folder
from umbel.common.contracts.script_command import ScriptCommand
from umbel.common.job_folder import manifest_path
from umbel.export.messages import ExportError
from umbel.export.used_code import find_used_files
from umbel.job import FederatedJob, load
from umbel.manifest.merging import DATA_KEY, ROLE_KEY
from umbel.manifest.preparation import with_result
from umbel.manifest.read import mapping
from umbel.provenance.origin import HUB, TRIAL
from umbel.provenance.record_file import Record, locate_record, read_record
from umbel.provenance.redaction import redact_manifest, redact_values
from umbel.runner.directory import FACTS, RunDirectory
from umbel.sdk.data_names import DataNames, listed, names_in, names_of_file
from umbel.sdk.model_file import ModelFile, ModelFileError
from umbel.tensors.layout import matches
from umbel.tensors.placeholder import NO_MODEL, is_placeholder_file

NO_RECORD = (
    "there is no {} beside the model, so the code and its settings cannot be checked against the training run; a "
    "different setting, such as lora_alpha, gives a different model"
)


@dataclass(frozen=True)
class Source:
    """A trained model and its job.

    Attributes:
        record: None for a model that came without one, as those of Umbel 0.5 and earlier do.
        code: The folder with the job's code.
        silo: The silo whose own `config` the code gets; "" for the job's.
        frozen, settings: As in `ExportRequest`.
    """

    job: FederatedJob
    model: Path
    record: Record | None
    code: Path
    seed: int
    silo: str
    names: DataNames
    frozen: dict[str, str] | None
    settings: str

    @property
    def workdir(self) -> Path:
        """Relative paths start at the job's folder in an image, and at the user's own folder in a local run."""
        return self.code if self.record and self.record.get("madeBy") == HUB else Path.cwd()

    def list_silos(self) -> set[str]:
        """Returns the names in the manifest, and those that a selector has added."""
        rows = (self.record or {}).get("silos", ())
        return {silo.name for silo in self.job.spec.silos} | {row["name"] for row in rows if "name" in row}

    def list_changed_code(self, imported: Sequence[str]) -> list[str]:
        """Returns the files in use that differ from the training's. One that is gone cannot have built the model.

        Args:
            imported: As in `SavedModel`.
        """
        digests = (self.record or {}).get("code", {})
        command = ScriptCommand.of(self.job.spec.app.reference)
        script = [str(Path(command.script))] if command else []
        used = find_used_files(self.code, digests, [*imported, *script])
        return [name for name, old in digests.items() if name in used and digest_of(self.code / name) not in (old, "")]

    def list_warnings(self, imported: Sequence[str]) -> list[str]:
        record = self.record or {}
        warnings = [] if self.record else [NO_RECORD.format(locate_record(self.model).name)]
        if record.get("outcome") in (job_states.FAILED, job_states.STOPPED):
            warnings.append(f"the job is {record['outcome']}, and this is its model after round {record['round']}")
        if record.get("madeBy") == TRIAL:
            warnings.append("this model was trained by a single silo, in a trial; the card has that silo's own metrics")
        changed = self.list_changed_code(imported)
        if changed:
            warnings.append(
                f"the code has changed since the training ({listed(changed)}); the tensors still match, but a "
                "different activation or forward pass gives a different model: if in doubt, restore that code"
            )
        return warnings


def find_source(path: Path, model: Path | None, *, best: bool) -> Source:
    """Finds the model to export, together with its job, record and settings.

    Args:
        path: A run's directory, a manifest, or a folder with a job.yaml.

    Raises:
        UmbelError: If the arguments do not lead to a model that can be exported.
    """
    if path.suffix == ".safetensors":
        raise ExportError(f"{path}: is a model; specify its run directory, or its manifest with --model {path}")
    manifest = manifest_path(path)
    job = load(manifest)
    if job.spec.app.program or job.spec.analysis:
        raise ExportError(f"{path}: is an analysis or a program, whose results need no export; specify a training job")
    is_run = manifest.name == "job.yaml" and manifest.with_name(FACTS).exists()
    run = RunDirectory.open(manifest.parent) if is_run else None
    if model and best:
        raise ExportError(
            "--best: cannot be combined with --model, which already specifies the file; remove one of them"
        )
    if is_placeholder_file(model) if model else job.spec.only_evaluates and run and not run.model.exists():
        raise ExportError(f"{path}: {NO_MODEL}, which `umbel report --export` writes as files")
    model = (model or _choose_model(path, run, job, best=best)).absolute()
    file = ModelFile(model, mapped=True)
    _check_private(file, job)
    record = read_record(locate_record(model)) if locate_record(model).exists() else None
    files = _list_files_of_job(file, run)
    names, frozen = _read_metadata(files)
    _check_names(names, job, model)
    seed, silo = _read_settings(record, job, model) if record else _find_settings(run, job, model)
    code = _find_code(job, manifest, run)
    prepared_job = with_result(job, names.prepared_json) if names.prepared_json else job
    # With a config of its own, a silo may have built its model with other settings than the server.
    settings = file.settings if silo else next((one.settings for one in files if one.settings), "")
    return Source(
        job=prepared_job,
        model=model,
        record=record,
        code=code,
        seed=seed,
        silo=silo,
        names=names,
        frozen=frozen,
        settings=settings,
    )


def _choose_model(path: Path, run: RunDirectory | None, job: FederatedJob, *, best: bool) -> Path:
    if run is None:
        raise ExportError(
            f"{path}: is a job, not a run directory; specify a run, or use --model with the model file, which `umbel "
            f"model get` fetches from a hub{' with --best' if best else ''}"
        )
    if not run.model.exists():
        raise ExportError(f"{path}: has no model; export a run that has ended after at least one round")
    if best and not run.best.exists():
        if job.spec.model.keep:
            raise ExportError(
                f"--best: {path} has no best model, although spec.model.keep is set; check that the silos report "
                f"{job.spec.model.keep.metric}, or remove the option"
            )
        remedy = "remove the option"
        if job.spec.app.script:
            remedy += ", since the job's model has the best weights if a closing round has restored them"
        raise ExportError(f"--best: {path} has no best model, which needs spec.model.keep; {remedy}")
    return run.best if best else run.model


def _find_code(job: FederatedJob, manifest: Path, run: RunDirectory | None) -> Path:
    if run is None:
        return manifest.resolve().parent
    # The run may have been copied from another machine, or be that of `umbel.attach`, which knows no code. A client
    # that is in neither folder may still be an installed package.
    return job_folder(job.spec.app.reference, [run.facts.source, "."]) or Path.cwd()


def _check_private(file: ModelFile, job: FederatedJob) -> None:
    for pattern in job.spec.model.local_parameters:
        if not any(matches(name, [pattern]) for name in file.arrays):
            raise ExportError(
                f"{file.path}: lacks the private parameters {pattern!r}, which stay in each silo; use --model with a "
                "silo's own file, such as silos/NAME/state/model.safetensors of a local run"
            )


def _list_files_of_job(file: ModelFile, run: RunDirectory | None) -> list[ModelFile]:
    """Returns the file, and others of its job, which may have the metadata that a silo's file lacks."""
    files = [file]
    job_uid = file.metadata.get("job_uid")
    if job_uid:
        with contextlib.suppress(ModelFileError):
            last_model = ModelFile(Path(file.path).with_name("model.safetensors"), mapped=True)
            if last_model.metadata.get("job_uid") == job_uid:
                files.append(last_model)
    if run and run.facts.uid == job_uid and run.model.exists():
        files.append(ModelFile(run.model, mapped=True))
    return files


def _read_metadata(files: list[ModelFile]) -> tuple[DataNames, dict[str, str] | None]:
    """Returns the names and the frozen weights' digests."""
    metadata = {key: value for one in reversed(files) for key, value in one.metadata.items()}
    # A server always writes "buffers", and leaves "frozen" out if no weight is frozen.
    frozen = next((one.frozen for one in files if one.metadata.keys() & {"frozen", "buffers"}), None)
    return names_of_file(metadata), frozen


def _check_names(stored: DataNames, job: FederatedJob, model: Path) -> None:
    declared = names_in(job.spec.settings().common)
    # Without a declaration, the stored features are the columns on which the silos have agreed.
    for kind in ("features", "classes") if declared.features else ("classes",):
        names = getattr(stored, kind)
        if names and names != getattr(declared, kind):
            raise ExportError(f"spec.data.{kind}: {model} was trained with {listed(names)}; declare these, in order")
    if job.spec.prepare and not stored.prepared_json:
        raise ExportError(f"{model}: has no result of spec.prepare; specify the manifest that it was trained with")


def _find_settings(run: RunDirectory | None, job: FederatedJob, model: Path) -> tuple[int, str]:
    """Returns the seed and the silo for a model without a record."""
    if run is None:
        return job.spec.seed, ""
    simulated_seed = mapping(run.simulation).get("seed") if run.simulation.exists() else None
    owners = (silo.name for silo in job.spec.silos if run.silo_state(silo.name) == model.resolve().parent)
    return job.spec.seed if simulated_seed is None else simulated_seed, next(owners, "")


def _read_settings(record: Record, job: FederatedJob, model: Path) -> tuple[int, str]:
    """Returns the seed and the silo. Raises ExportError if the manifest gives the code other settings than it had in
    the training: one like an adapter's alpha changes the model, and shows in no tensor."""
    try:
        spec = record["manifest"]["spec"]
        seed = int(spec.get("seed", 0))
        trained = _name_settings(spec["app"], spec["app"]["config"])
    except KeyError, TypeError, ValueError, AttributeError:
        raise ExportError(f"{locate_record(model)}: is corrupt; restore, move or delete it") from None
    app = redact_manifest(job)["spec"]["app"]
    settings = job.spec.settings()
    # A silo's record has that silo's own config, but not its name.
    candidates = {silo: _name_settings(app, redact_values(settings.of(silo))) for silo in ("", *settings.own)}
    for silo, candidate in candidates.items():
        if candidate == trained:
            return seed, silo
    current = candidates[""]
    field = min(name for name in {*trained, *current} if trained.get(name, ...) != current.get(name, ...))
    raise ExportError(
        f"spec.app.{field}: is {current.get(field)!r}, but was {trained.get(field)!r} when {model} was trained; "
        "specify the manifest of that job, or revert the change"
    )


def _name_settings(app: dict[str, Any], config: dict[str, Any]) -> dict[str, Any]:
    """Returns what the user's code is told, by its field below spec.app."""
    values = {f"config.{key}": value for key, value in config.items() if key not in (DATA_KEY, ROLE_KEY)}
    return values | {field: app[field] for field in ("script", "client", "args") if app.get(field)}
