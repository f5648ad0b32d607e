"""Runs an export. Its folder appears only when all of it is written."""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path

from umbel.common.contracts.failure_report import describe_end
from umbel.common.processes.hash_seed import with_hash_seed
from umbel.common.processes.popen import running_module
from umbel.export import card
from umbel.export.messages import ExportError, ExportRequest, SavedModel
from umbel.export.source import Source, find_source
from umbel.provenance.record_file import check_model, locate_record
from umbel.sdk.model_file import ModelFileError


def export_model(
    path: Path,
    out: Path,
    *,
    model: Path | None = None,
    best: bool = False,
    merge: bool = False,
    state_dict: bool = False,
) -> SavedModel:
    """Writes the folder ``out``. The other arguments are those of `umbel export`. Raises CliError or JobError."""
    try:
        source = find_source(path, model, best=best)
    except ModelFileError as error:
        raise ExportError(str(error)) from None
    try:
        with _staged(out) as folder:
            saved = _save_in_child(source, folder, merge=merge, state_dict=state_dict)
            saved.warnings += source.list_warnings(saved.imported)
            saved.loading += card.format_scaling_lines(source.names)
            card.write_card(folder, source, saved)
    except OSError as error:
        raise ExportError(f"{out}: cannot be written ({error.strerror}); choose another folder") from None
    return saved


@contextlib.contextmanager
def _staged(out: Path) -> Iterator[Path]:
    """Yields a temporary folder on the file system of ``out``. If the block succeeds, its files move there."""
    if os.path.lexists(out) and (not out.is_dir() or any(out.iterdir())):
        raise ExportError(f"{out}: already exists, and is not an empty folder; specify a new folder")
    target = out.resolve()
    nearest = next(folder for folder in (target, *target.parents) if folder.exists())
    with tempfile.TemporaryDirectory(prefix=".umbel-export-", dir=nearest) as scratch:
        staged = Path(scratch, "model")
        staged.mkdir()
        yield staged
        # safetensors lets only the owner read its files, but a model is often served by another user.
        for file in staged.rglob("*.safetensors"):
            file.chmod(staged.stat().st_mode & 0o666)
        if nearest == target:  # it may be a mount point or a shell's directory, which must not be replaced
            for entry in list(staged.iterdir()):
                entry.rename(target / entry.name)
        else:
            target.parent.mkdir(parents=True, exist_ok=True)
            staged.rename(target)


def _save_in_child(source: Source, folder: Path, *, merge: bool, state_dict: bool) -> SavedModel:
    spec = source.job.spec
    settings = spec.settings()
    with tempfile.TemporaryDirectory(prefix="umbel-", ignore_cleanup_errors=True) as scratch:
        request = ExportRequest(
            reference=spec.app.reference_with(settings.own.get(source.silo, {})),
            code=str(source.code),
            workdir=str(source.workdir),
            seed=source.seed,
            config=settings.of(source.silo),
            local_parameters=list(spec.model.local_parameters),
            model=str(source.model),
            frozen=source.frozen,
            merge=merge,
            folder=str(folder),
            answer=str(Path(scratch, "answer.json")),
            settings=source.settings,
            state_dict=state_dict,
        )
        log = Path(scratch, "stderr")
        with _running(request, log) as child:
            _check_record(source)  # hashes the whole file, while the child imports its libraries
            status = child.wait()
        if status != 0:  # the job's code has failed, and its author needs the traceback
            sys.stderr.write(log.read_text(errors="replace"))
        if not os.path.exists(request.answer):
            raise ExportError(f"the process that builds the model {describe_end(status)}")
        answer = json.loads(Path(request.answer).read_text("utf-8"))
    if isinstance(answer, str):
        raise ExportError(answer)
    return SavedModel(**answer)


@contextlib.contextmanager
def _running(request: ExportRequest, log: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Yields the child. Its temporary files go beside ``log``, so that they are removed even if it is killed."""
    request_file = log.with_name("request.json")
    request_file.write_text(json.dumps(asdict(request)), "utf-8")
    environment = {**with_hash_seed(os.environ), "TMPDIR": str(log.parent)}
    with (
        log.open("wb") as errors,
        running_module(
            "umbel.export",
            [str(request_file)],
            environment,
            safe_path=True,
            cwd=request.workdir,
            stdout=subprocess.DEVNULL,
            stderr=errors,
        ) as child,
    ):
        yield child


def _check_record(source: Source) -> None:
    """Checks that the record belongs to the model, so that the card never shows another model's metrics.

    Raises:
        ExportError: If the record does not match the model.
    """
    if source.record:
        matches, verdict = check_model(source.model, source.record)
        if not matches:
            remedy = f"fetch both again, or move or delete {locate_record(source.model).name}"
            raise ExportError(f"{source.model}: {verdict}; {remedy}")
