"""``umbel export``: writes a job's model as a folder that loads without Umbel."""

import signal
from pathlib import Path

import click

from umbel.cli.options import OUT
from umbel.export.card import CARD
from umbel.export.folder import export_model


@click.command("export")
@click.argument("path", metavar="RUN|JOB", type=click.Path(path_type=Path))
@click.option(*OUT, required=True, type=click.Path(path_type=Path), help="Output folder; must be new or empty.")
@click.option("--model", type=click.Path(path_type=Path), help="Model file, from a hub or from a silo.")
@click.option("--best", is_flag=True, help="Export the best model, as selected by spec.model.keep.")
@click.option("--merge", is_flag=True, help="Merge a PEFT adapter into its base model, and export the full model.")
@click.option("--state-dict", is_flag=True, help="Write a torch module's plain state_dict, not its library's format.")
def export_command(path: Path, out: Path, model: Path | None, best: bool, merge: bool, state_dict: bool) -> int:
    """Export a model to a folder that loads without Umbel.

    RUN is an output directory of `umbel run`, `simulate` or `submit`. JOB is a manifest, or a folder with a job.yaml,
    and needs --model.

    The job's code builds the model on this machine, so its packages have to be installed. A script runs up to its loop,
    with spec.app.sample as {data}. The folder contains the model in its framework's format, its features, classes and
    scaler, and a model card.

    \b
    umbel export runs/my-job-… -o served
    umbel export job.yaml --model model.safetensors -o served
    """
    # TERM then acts like Ctrl-C, after which the unfinished files are removed.
    earlier_handler = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        saved = export_model(path, out, model=model, best=best, merge=merge, state_dict=state_dict)
    finally:
        signal.signal(signal.SIGTERM, earlier_handler)
    click.echo(f"wrote {out}: {saved.content}. The model card is {out / CARD}. Load it with:")
    for line in (f"folder = {str(out)!r}", *saved.loading):
        click.echo(f"  {line}")
    for warning in saved.warnings:
        click.echo(f"umbel: warning: {warning}", err=True)
    return 0
