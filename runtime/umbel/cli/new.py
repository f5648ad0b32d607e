"""``umbel new``: writes a job and its code, which run at once, or the manifest for a script that exists."""

import os
import re
import shutil
import tempfile
from importlib import resources
from pathlib import Path
from string import Template

import click

from umbel.common.contracts.script_command import SCRIPT
from umbel.errors import CliError
from umbel.images import recipe
from umbel.manifest import document
from umbel.manifest.fields.app import MAX_NAME
from umbel.manifest.fields.scalars import LABEL
from umbel.report.units import quoted

INITIAL_EVALUATION = "  evaluation: {initial: true}    # the model before round 1 is the baseline\n"
TEMPLATES = (
    "script",
    "torch",
    "transformers",
    "trl",
    "lightning",
    "monai",
    "detection",
    "numpy",
    "sklearn",
    "evaluation",
)
CLIENTS = ("numpy", "sklearn")
SOURCES = resources.files("umbel.cli") / "templates"


@click.command("new")
@click.argument("directory", type=click.Path(path_type=Path), required=False)
@click.option(
    "--template", type=click.Choice(TEMPLATES), help="Code template. Default: script, which needs only NumPy."
)
@click.option(
    "--script",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Create only a job.yaml, next to this existing script.",
)
@click.option("--from-flower", is_flag=True, help="DIRECTORY is a Flower app: add a job that runs it unchanged.")
def new_command(directory: Path | None, template: str | None, script: Path | None, from_flower: bool) -> int:
    """Create a job from a template or an existing script.

    Writes the manifest, the code and synthetic data to DIRECTORY. Existing files are never overwritten.

    The last part of DIRECTORY is the job's name. You can run the job immediately: `umbel run DIRECTORY`. The code is a
    script, train.py, which also runs without Umbel. For the templates numpy and sklearn it is a client, client.py. The
    template evaluation validates finished models, with validate.py.

    If you already have a training script, use `umbel new --script train.py`.
    """
    if script is not None:
        if directory is not None or template or from_flower:
            raise CliError("--script: writes job.yaml into the script's own folder; omit DIRECTORY and other options")
        _write_manifest(script)
        return 0
    if directory is None:
        raise click.UsageError("specify a folder (umbel new my-job) or your script (umbel new --script train.py)")
    if from_flower and template:
        raise CliError("--template cannot be combined with --from-flower, because a Flower app has its own client")
    if from_flower:
        from umbel.cli.from_flower import write_job  # imports NumPy

        return write_job(directory)
    _write_job(directory, template or "script")
    return 0


def _write_manifest(script: Path) -> None:
    if not os.path.isfile(script):
        raise CliError(f"--script {script}: no such file; specify your training script")
    if not re.fullmatch(SCRIPT, script.name):
        raise CliError(
            f"--script {script}: the name must consist of letters, digits, '_' and '-', and end in .py; rename the file"
        )
    folder = script.parent
    manifest = folder / "job.yaml"
    template = Template((SOURCES / "own-script.yaml.template").read_text("utf-8"))
    try:
        with manifest.open("x", encoding="utf-8") as file:
            file.write(template.substitute(name=_job_name(folder), script=script.name))
    except FileExistsError:
        raise CliError(f"{manifest}: already exists; edit its spec.app.script, or move the file") from None
    except OSError as error:
        raise CliError(f"{manifest}: cannot be written: {error.strerror}") from error
    click.echo(
        f"wrote {manifest}. Next:\n  1. Check that {script} calls umbel.script (docs/train/scripts.md).\n  2. Add the "
        "script's arguments to the manifest's `args`.\n  3. Save a few public or synthetic rows as "
        f"{folder / 'sample.csv'}.\n  4. umbel run {quoted(manifest)} --data a=PATH --data b=PATH --data c=PATH"
    )


def _job_name(folder: Path) -> str:
    """Returns the name as YAML. Nobody should have to rename a folder that exists, so its name is made to fit."""
    name = folder.resolve().name
    if os.path.isdir(folder):
        name = re.sub("[^a-z0-9]+", "-", name.lower())[:MAX_NAME].strip("-") or "my-job"
    if len(name) > MAX_NAME or not re.fullmatch(LABEL, name):
        words = f"use at most {MAX_NAME} lower-case letters, digits and '-', as in my-job"
        raise CliError(f"{name!r} is not a valid job name: {words}")
    is_text = name[0].isalpha() and name not in ("y", "n") and document.parse("the name", name) == name
    return name if is_text else f"'{name}'"


def _write_job(directory: Path, template: str) -> None:
    """Writes into a temporary folder first, so that a refusal or a full disk leaves no part of the job."""
    files = _files(template, _job_name(directory))
    try:
        directory.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=directory) as temporary:
            draft = Path(temporary)
            for file, text in files.items():
                (draft / file).write_text(text, "utf-8")
            _write_data(draft, template)
            recipe.write(draft)
            _move_all(draft, directory)
    except OSError as error:
        raise CliError(f"{directory}: cannot be written: {error.strerror}; choose another path") from error
    install = f"pip install -r {quoted(directory / 'requirements.txt')} && " if "requirements.txt" in files else ""
    code = "client.py" if template in CLIENTS else "validate.py" if template == "evaluation" else "train.py"
    command = f"{install}umbel run {quoted(directory / 'job.yaml')}"
    click.echo(f"{directory} contains job.yaml, {code} and synthetic data. Next: {command}")


def _move_all(draft: Path, directory: Path) -> None:
    names = sorted(os.listdir(draft))
    taken = [name for name in names if os.path.lexists(directory / name)]
    if taken:
        remedy = "choose another folder, or use `umbel new --script FILE` for your own script"
        raise CliError(f"{directory}: already contains {', '.join(taken)}; {remedy}")
    for name in names:
        shutil.move(draft / name, directory / name)


def _files(template: str, name: str) -> dict[str, str]:
    """Returns the text of each file: the manifest, and what is in the template's folder, which may replace it."""
    manifest = "job.yaml.template" if template in CLIENTS else "script.yaml.template"
    sources = {"job.yaml": SOURCES / manifest, "simulation.yaml": SOURCES / "simulation.yaml.template"}
    sources |= {source.name.removesuffix(".template"): source for source in (SOURCES / template).iterdir()}
    features = f"    features: [{'text' if template == 'transformers' else 'age, pressure, weight, pulse'}]\n"
    lr = 0.003 if template == "transformers" else 0.1
    values = {"name": name, "suffix": _suffix(template), "features": features, "lr": lr}
    values["evaluation"] = INITIAL_EVALUATION if template == "transformers" else ""  # whose users mostly fine-tune
    return {file: Template(source.read_text("utf-8")).substitute(values) for file, source in sources.items()}


def _suffix(template: str) -> str:
    return {"monai": "", "detection": "", "trl": ".jsonl"}.get(template, ".csv")


def _write_data(directory: Path, template: str) -> None:
    from umbel.cli import made_up_data  # imports NumPy

    write = {
        "monai": made_up_data.write_scans,
        "detection": made_up_data.write_shapes,
        "transformers": made_up_data.write_texts,
        "trl": made_up_data.write_chats,
        "evaluation": made_up_data.write_patients,
    }.get(template, made_up_data.write_table)
    if template not in CLIENTS:
        write(directory / f"sample{_suffix(template)}", 0)
    (directory / "data").mkdir()
    for silo in (1, 2, 3):
        write(directory / f"data/examples-{silo}{_suffix(template)}", silo)
