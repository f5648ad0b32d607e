"""``umbel agent files``: the files that a job's code has saved in this silo, for its administrator."""

import contextlib
import os
import tempfile
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click

from umbel.cli.options import OUT
from umbel.common.console_table import format_table
from umbel.errors import CliError
from umbel_operator.agent.storage.client_files import ClientChoice
from umbel_operator.agent.storage.silo_storage import SiloStorage
from umbel_operator.cli.agent.agent_audit import printable
from umbel_operator.cli.agent.agent_results import IMAGE, UID
from umbel_operator.cli.agent.agent_state import AgentState, silo_options
from umbel_operator.cli.agent.file_receiver import DamagedStream, FileReceiver, SavedFile


@click.command("files")
@click.argument("job")
@click.option(
    *OUT, "output", type=click.Path(path_type=Path), metavar="DIR", help="A new or empty folder to copy them into."
)
@UID
@IMAGE
@silo_options
def files(job: str, output: Path | None, uid: str, image: str, **where: Any) -> None:
    """List or copy the files that a job saved in this silo.

    A training's files are kept when JOB ends, and any code's at once with spec.app.keepFiles. They remain for as long
    as the client's state. Symbolic links are skipped.
    """
    state = AgentState.of(**where)
    client = ClientChoice(job, uid, image)
    if output is None:
        rows = [["file", "bytes", "saved (UTC)"], *map(_describe_file, _receive_files(state, client, None))]
        click.echo("\n".join(format_table(rows, right_from=1)))
        return
    try:
        with _filling(output) as folder:
            count = len(_receive_files(state, client, folder))
    except OSError as error:
        raise CliError(f"--output {output}: cannot be written: {error.strerror}") from None
    click.echo(f"copied {count} file{'' if count == 1 else 's'} to {output}")


def _describe_file(file: SavedFile) -> list[str]:
    saved = datetime.fromtimestamp(file.modified_ns // 10**9, UTC)
    return [printable(file.path), f"{file.size:,}", f"{saved:%Y-%m-%d %H:%M}"]


@contextlib.contextmanager
def _filling(output: Path) -> Iterator[Path]:
    """Yields a temporary folder, whose entries move into ``output`` once the block has succeeded."""
    is_new = not os.path.lexists(output)
    if not is_new and (not output.is_dir() or any(output.iterdir())):
        raise CliError(f"--output {output}: already exists and is not an empty folder; specify a new folder")
    output.mkdir(mode=0o700, parents=True, exist_ok=True)
    try:
        with tempfile.TemporaryDirectory(prefix=".incomplete-", dir=output) as temporary:
            yield Path(temporary)
            for entry in list(Path(temporary).iterdir()):
                entry.rename(output / entry.name)
    except BaseException:
        if is_new:
            with contextlib.suppress(OSError):
                output.rmdir()
        raise


def _receive_files(state: AgentState, client: ClientChoice, folder: Path | None) -> list[SavedFile]:
    """Returns the job's files, and copies them into ``folder``, if there is one. Raises CliError."""
    receiver = FileReceiver(folder)

    async def receive(storage: SiloStorage) -> None:
        try:
            await storage.client_files(client).send_saved_files(receiver.write, content=folder is not None)
            receiver.check_end()
        except OSError as error:
            name = printable(str(error.filename or "its files"))
            raise CliError(f"{client.job}: {name} cannot be copied: {error.strerror}") from None
        except DamagedStream:
            raise CliError(
                f"{client.job}: its pod has sent an incomplete or invalid list of files; try again"
            ) from None

    state.run(receive)
    if not receiver.files:
        raise CliError(
            f"{client.job}: no files found in this silo; the job's code saved none, or they are not kept: without "
            "spec.app.keepFiles, a pod keeps only a training's files, once the job has ended"
        )
    return receiver.files
