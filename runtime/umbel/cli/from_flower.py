"""``umbel new --from-flower``: adds a manifest and a client to the folder of a Flower app."""

import re
from pathlib import Path

import click

from umbel.client.environment.job_modules import imports_from
from umbel.errors import CliError
from umbel.frameworks.flower.conversion import convert
from umbel.frameworks.flower.library import FlowerError
from umbel.manifest.built import Job
from umbel.manifest.fields.app import MAX_NAME

CLIENT = '''"""Runs the Flower app of this folder on Umbel."""

from pathlib import Path

import umbel.flower

app = umbel.flower.federate(Path(__file__).parent)
'''


def write_job(folder: Path) -> int:
    """Changes no file of the app. Returns the exit code; raises CliError or JobError."""
    manifest = folder / "job.yaml"
    client = folder / "umbel_client.py"
    for file in (manifest, client):
        if file.exists():
            raise CliError(f"{file}: already exists; move or delete it")
    click.echo("Reading the app, and training its first partition once to find the names of its metrics.")
    try:
        with imports_from(str(folder.resolve())):
            spec, differences = convert(folder)
    except FlowerError as error:
        raise CliError(str(error)) from error
    name = re.sub("[^a-z0-9]+", "-", folder.resolve().name.lower())[:MAX_NAME].strip("-") or "flower"
    lines = ["Differences from Flower:", *(f"- {' '.join(line.split())}" for line in differences)]
    text = "".join(f"# {line}\n" for line in lines) + Job(f"{client.stem}:app", name=name, **spec).yaml()
    try:
        client.write_text(CLIENT, "utf-8")
        manifest.write_text(text, "utf-8")
    except OSError as error:
        raise CliError(f"{folder}: cannot be written: {error.strerror}; copy the app to a writable folder") from error
    click.echo("\n".join([*lines, f"{folder} now has {manifest.name} and {client.name}. Next: umbel run {manifest}"]))
    return 0
