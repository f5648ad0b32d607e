"""Checks for ``--dry-run`` the files of a job that starts from a model file, since it may do so without its code."""

from pathlib import Path

from umbel.errors import CliError
from umbel.job import FederatedJob
from umbel.server.storage.model_uri import INITIAL, ModelUriError, local_path

RELATIVE = "specify a path relative to the manifest's folder"


def check_script(job: FederatedJob, folder: Path) -> None:
    """Raises CliError if the job's script is missing, or is no valid Python. The script does not run."""
    command = job.spec.app.command
    if command is None:
        return
    found = command.folder_among([str(folder)])
    if found is None:
        raise CliError(f"spec.app.script: file {command.script} not found; {RELATIVE}")
    try:
        compile((found / command.script).read_bytes(), command.script, "exec", dont_inherit=True)
    except (OSError, SyntaxError) as error:
        raise CliError(f"spec.app.script: {type(error).__name__}: {error}") from None


def check_model_file(job: FederatedJob, folder: Path) -> None:
    """Raises CliError if the job's folder lacks the model file. An absolute path may exist only in the job's image."""
    uri = job.spec.model.initial.uri
    try:
        path = local_path(uri) if uri else None
    except ModelUriError as error:
        raise CliError(str(error)) from None
    if path is not None and not (path.is_absolute() or (folder / path).exists() or path.exists()):
        remedy = f"run `umbel initial`, or {RELATIVE}" if job.spec.app.script else RELATIVE
        raise CliError(f"{INITIAL}: file {path} not found; {remedy}")
