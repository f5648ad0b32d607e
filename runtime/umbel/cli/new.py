"""``umbel new``: writes a job and its client, which run at once and can be changed step by step."""

from __future__ import annotations

import re
import shutil
from importlib import resources
from pathlib import Path
from string import Template

import click

from umbel.errors import CliError
from umbel.images import recipe
from umbel.manifest.fields.app import MAX_NAME
from umbel.manifest.fields.scalars import LABEL

# by template
LEARNING_RATES = {"numpy": 0.1, "torch": 0.1, "sklearn": 0.1, "transformers": 0.003, "lightning": 0.1, "monai": 0.01}


@click.command("new")
@click.argument("directory", type=click.Path(path_type=Path))
@click.option("--template", type=click.Choice(list(LEARNING_RATES)), help="The client's framework. Default: numpy.")
@click.option("--from-flower", is_flag=True, help="DIRECTORY is a Flower app: add a job that runs it unchanged.")
def new_command(directory: Path, template: str | None, from_flower: bool) -> int:
    """Write a job and its client into the new folder DIRECTORY.

    The last part of DIRECTORY is the job's name. You can run the job at once: `umbel run DIRECTORY`. Then
    change `load` in client.py to read your own data, and the rest of it to train your own model.
    """
    if from_flower and template:
        raise CliError("--template: a Flower app has its own client; leave it out with --from-flower")
    if from_flower:
        from umbel.cli.from_flower import write_job  # imports NumPy

        return write_job(directory)
    name = directory.resolve().name
    if len(name) > MAX_NAME or not re.fullmatch(LABEL, name):
        words = f"use at most {MAX_NAME} lower-case letters, digits and '-', as in my-job"
        raise CliError(f"{name!r} cannot name a job: {words}")
    files = _files(template or "numpy", name)
    try:
        directory.mkdir(parents=True)
    except FileExistsError:
        raise CliError(f"{directory}: exists already; name a folder that does not") from None
    except OSError as error:
        raise CliError(f"{directory}: cannot be made: {error.strerror}; choose another place") from error
    try:
        for file, text in files.items():
            (directory / file).write_text(text, "utf-8")
        recipe.write(directory)
    except OSError as error:
        shutil.rmtree(directory, ignore_errors=True)  # so that the same command can be tried again
        raise CliError(f"{directory}: cannot be written: {error.strerror}; choose another place") from error
    install = f"pip install -r {directory / 'requirements.txt'} && " if "requirements.txt" in files else ""
    click.echo(f"{directory} contains job.yaml and client.py. Next: {install}umbel run {directory / 'job.yaml'}")
    return 0


def _files(template: str, name: str) -> dict[str, str]:
    """Returns the text of each file: the manifest, and what is in the template's folder, which may replace it."""
    templates = resources.files("umbel.cli") / "templates"
    sources = [templates / "job.yaml.template", *(templates / template).iterdir()]
    features = "" if template == "transformers" else "    features: [age, pressure, weight, pulse]\n"  # texts have none
    values = {"name": name, "rate": LEARNING_RATES[template], "features": features}
    return {s.name.removesuffix(".template"): Template(s.read_text("utf-8")).substitute(values) for s in sources}
