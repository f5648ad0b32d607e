"""``umbel new``: writes a job and its code, which run at once and can be changed step by step."""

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

TEMPLATES = ("numpy", "torch", "sklearn", "transformers", "lightning", "monai")
SCRIPTS = {"torch": ".csv", "transformers": ".csv", "lightning": ".csv", "monai": ""}  # with their datasets' suffixes


@click.command("new")
@click.argument("directory", type=click.Path(path_type=Path))
@click.option("--template", type=click.Choice(TEMPLATES), help="The code's framework. Default: numpy.")
@click.option("--from-flower", is_flag=True, help="DIRECTORY is a Flower app: add a job that runs it unchanged.")
def new_command(directory: Path, template: str | None, from_flower: bool) -> int:
    """Write a job and its code into the new folder DIRECTORY.

    The last part of DIRECTORY is the job's name. You can run the job at once: `umbel run DIRECTORY`. Then
    change the code to read your own data and to train your own model. It is a client, client.py, for numpy and sklearn.
    For the other templates it is a script, train.py, which also trains alone.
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
        if template in SCRIPTS:
            _write_data(directory, template)
        recipe.write(directory)
    except OSError as error:
        shutil.rmtree(directory, ignore_errors=True)  # so that the same command can be tried again
        raise CliError(f"{directory}: cannot be written: {error.strerror}; choose another place") from error
    install = f"pip install -r {directory / 'requirements.txt'} && " if "requirements.txt" in files else ""
    code = "train.py" if template in SCRIPTS else "client.py"
    click.echo(f"{directory} contains job.yaml and {code}. Next: {install}umbel run {directory / 'job.yaml'}")
    return 0


def _files(template: str, name: str) -> dict[str, str]:
    """Returns the text of each file: the manifest, and what is in the template's folder, which may replace it."""
    templates = resources.files("umbel.cli") / "templates"
    shared = {"job": "script", "simulation": "simulation"} if template in SCRIPTS else {"job": "job"}
    sources = {f"{file}.yaml": templates / f"{source}.yaml.template" for file, source in shared.items()}
    sources |= {source.name.removesuffix(".template"): source for source in (templates / template).iterdir()}
    features = "" if template == "transformers" else "    features: [age, pressure, weight, pulse]\n"  # texts have none
    values = {"name": name, "suffix": SCRIPTS.get(template), "features": features}
    return {file: Template(source.read_text("utf-8")).substitute(values) for file, source in sources.items()}


def _write_data(directory: Path, template: str) -> None:
    from umbel.cli.made_up_data import write_scans, write_table, write_texts  # imports NumPy

    write = {"monai": write_scans, "transformers": write_texts}.get(template, write_table)
    (directory / "data").mkdir()
    for silo, name in enumerate(("sample", "data/examples-1", "data/examples-2", "data/examples-3")):
        write(directory / f"{name}{SCRIPTS[template]}", silo)
