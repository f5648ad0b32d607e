"""Copies the results of an analysis or a program from its volume. The journal beside them stays there, because its
sums are not suppressed."""

import base64
import hashlib
import json
from collections.abc import Sequence
from pathlib import Path

from umbel.analytics import report
from umbel.errors import CliError
from umbel.status.silos import SiloRow
from umbel_operator.cli.output import writing
from umbel_operator.cli.results import volumes
from umbel_operator.kube import Kube, volume_reader

RESULT = "result.json"
PRINT_RESULTS = """
import base64, json, pathlib, sys
found = (path for path in pathlib.Path(sys.argv[1]).iterdir() if path.is_file() and not path.name.startswith("."))
json.dump({path.name: base64.b64encode(path.read_bytes()).decode() for path in found}, sys.stdout)
"""


def has_results(volume: volumes.ModelVolume) -> bool:
    return volume.path.endswith(f"results/{RESULT}")


async def read(kube: Kube, volume: volumes.ModelVolume, image: str) -> dict[str, bytes]:
    """Returns the files by their names. Raises CliError or ApiError."""
    command = ["python3", "-c", PRINT_RESULTS, f"{volume_reader.ROOT}/job/results"]
    printed = json.loads(await volume_reader.read_output(kube, await volumes.claim(kube, volume, image), command))
    results = {Path(name).name: base64.b64decode(content) for name, content in printed.items()}
    if f"sha256:{hashlib.sha256(results.get(RESULT, b'')).hexdigest()}" != volume.digest:
        remedy = "try again; if the error persists, restore the volume from a backup, or run the job again"
        raise CliError(f"{volume.name}: {RESULT} does not match the recorded digest {volume.digest}; {remedy}")
    return results


def page(job: str, results: dict[str, bytes], silos: Sequence[SiloRow] = ()) -> str:
    """Returns the report of an analysis. Raises CliError for the result of another program."""
    try:
        return report.page(job, json.loads(results[RESULT]), silos)
    except KeyError, TypeError:
        raise CliError(f"{job}: the result is not an analysis; download it with `umbel model get`") from None


def save(results: dict[str, bytes], folder: Path) -> None:
    """Writes the result files into ``folder``, and creates the folder if needed.

    Raises:
        CliError: If the folder cannot be written.
    """
    try:
        folder.mkdir(exist_ok=True)
        for name, content in results.items():
            with writing(folder / name) as file:
                file.write(content)
    except OSError as error:
        raise CliError(f"--output {folder}: cannot be written ({error.strerror}); specify a writable folder") from None
