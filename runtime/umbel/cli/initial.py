"""``umbel initial``: writes a script's initial model on this machine, for a server that cannot run the script."""

import asyncio
import json
import os
from pathlib import Path

import click

from umbel.cli.options import OUT
from umbel.client.storage.tensor_files import write_tensors
from umbel.common.job_folder import manifest_path
from umbel.errors import CliError
from umbel.job import load, resolve
from umbel.sdk.data_names import file_metadata
from umbel.server.initial_model import OF_SCRIPT, InitialModelError, from_app, made_with, read_safetensors
from umbel.tensors.layout import FILE_METADATA, SETTINGS
from umbel.tensors.placeholder import is_placeholder

FILE = "initial.safetensors"
PREPARED = (
    "spec.prepare: the model may depend on its result, which only the silos can compute; remove spec.prepare, or let "
    "the script create its model on the CPU if there is no GPU"
)


@click.command("initial")
@click.argument("path", metavar="JOB", type=click.Path(path_type=Path))
@click.option(*OUT, type=click.Path(path_type=Path, dir_okay=False), help=f"Output file; default: {FILE} next to JOB.")
def initial_command(path: Path, out: Path | None) -> int:
    """Create the initial model for a script that needs a GPU.

    JOB is a manifest, or a folder with a job.yaml.

    The script runs up to its loop on this machine, with its GPU. Every silo gets the model, so {data} is
    spec.app.sample, and never a dataset. With the file as spec.model.initial, the server does not run the script.
    Regenerate the file whenever the model, spec.seed or spec.model.localParameters changes.
    """
    manifest = manifest_path(path)
    job = resolve(load(manifest))
    if not job.spec.app.script:
        raise CliError(f"{manifest}: has no spec.app.script; a client creates its initial model on the server")
    if job.spec.prepare:
        raise CliError(PREPARED)
    out = out or manifest.with_name(FILE)
    if out.exists() and not _is_own(out):
        raise CliError(f"{out}: already exists, and was not written by `umbel initial`; move it, or specify --out")
    try:
        model = asyncio.run(from_app(job, [str(manifest.resolve().parent)]))
    except InitialModelError as error:
        raise CliError(str(error)) from None
    assert model is not None, "a script always makes one"
    if is_placeholder(model.arrays):
        raise CliError(f"{manifest}: its script calls only `report`, so the job has no initial model and needs none")
    described = {"buffers": json.dumps(model.buffers), "frozen": json.dumps(model.frozen), OF_SCRIPT: made_with(job)}
    described |= {SETTINGS: model.settings, "umbel.modules": json.dumps(model.modules)}
    try:
        write_tensors(out, model.arrays, {**FILE_METADATA, **file_metadata(job.spec.settings().common), **described})
    except OSError as error:
        raise CliError(f"{out}: cannot be written: {error.strerror}; choose another path with --out") from None
    uri = os.path.relpath(out, manifest.parent)
    if job.spec.model.initial.uri == uri:
        click.echo(f"wrote {out}, which is spec.model.initial. Next: umbel build {path}")
    else:
        click.echo(f"wrote {out}. Next, add this to the spec of {manifest}:")
        click.echo(f"  model: {{initial: {{from: Checkpoint, uri: {json.dumps(uri)}}}}}")
    return 0


def _is_own(file: Path) -> bool:
    try:
        return bool(read_safetensors(file).of_script)
    except ValueError, OSError:
        return False
