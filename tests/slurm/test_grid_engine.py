"""The documentation's script for schedulers without an agent, with a real client in a real job of Grid Engine."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
from docs.text import blocks
from needs import tool_is_missing
from process.harness import APP, Control, Processes, manifest, wait_for

from .grid_engine import PROGRAMS, GridEngine, running
from .served_job import ALONE, SILO, Federation, worked

pytestmark = pytest.mark.slurm
OPTIONS = ("-cwd", "-notify", "-r", "y", "-l", "h_rt=14400")  # as the page has them


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GridEngine]:
    if not PROGRAMS.exists():
        tool_is_missing("this distribution has no Grid Engine")
    with running(tmp_path_factory.mktemp("grid")) as started:
        yield started


@pytest.mark.parametrize("how", ["its seconds are over", "the scheduler gives notice"])
def test_a_client_sends_its_partial_update_and_goes_on_in_the_next_job(
    site: GridEngine, processes: Processes, tmp_path: Path, how: str
) -> None:
    control = Control(tmp_path / "control")
    control.order("fit.1", "slow")  # at its third step, until WrapUp
    job = manifest([SILO], **ALONE, rounds={"total": 2, "timeoutSeconds": 600}, evaluation={"everyRounds": 0})
    federation = Federation(processes, tmp_path, job, APP)
    _write_script(tmp_path, federation.client("--stop-seconds", "60", UMBEL_TEST_CONTROL=control.folder))
    number = site.submit(tmp_path, *OPTIONS, "client.sh", "14000", "99")
    trains = wait_for(lambda: control.at(SILO, "fit", 1), "the first training")
    if how == "its seconds are over":
        clock = next(parent for parent in psutil.Process(trains).parents() if parent.name() == "timeout")
        clock.terminate()  # normally happens after 14000 seconds; exit code 99 requeues the job
    else:
        site.run("qdel", number)  # SIGUSR2, and SIGKILL a minute later
        wait_for(lambda: site.ended(number), "the end of the job")
        number = site.submit(tmp_path, *OPTIONS, "client.sh", "14000", "99")
    wait_for(lambda: site.ended(number), "the end of the next job", 120)
    said = "".join(path.read_text() for path in tmp_path.glob("client.sh.[oe]*"))
    assert "round 1: update accepted (3 steps)" in said
    assert worked(federation.history()) == [(1, 0), (0, 1)]


def _write_script(folder: Path, client: list[str]) -> None:
    """Writes the page's script with another client in it."""
    (text,) = (block.text for block in blocks("sh") if "client.sh SECONDS" in block.text)
    text, found = re.subn(r"umbel client .*?--stop-seconds 120", lambda _: shlex.join(client), text, flags=re.DOTALL)
    assert found == 1
    (folder / "client.sh").write_text(text)
