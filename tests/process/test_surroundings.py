"""`umbel run` in adverse conditions: an early signal, and output to a full disk."""

import signal
from pathlib import Path

import pytest

from umbel.wire import pki

from .harness import Processes, Run, manifest, wait_for

pytestmark = pytest.mark.process

SLOW = """
import time
from pathlib import Path
from controlled import Controlled

class Slow(Controlled):
    def initial(self, ctx):
        here = Path(__file__).parent
        (here / "begun").touch()
        while not (here / "go-on").exists():
            time.sleep(0.01)
        return super().initial(ctx)

app = Slow()
"""


def test_a_run_is_stopped_while_the_first_model_is_made(run: Run, tmp_path: Path) -> None:
    (tmp_path / "slow.py").write_text(SLOW)
    run.start(manifest(app={"client": "slow:app", "config": {"size": 8}}, rounds={"total": 1}))
    wait_for((tmp_path / "begun").exists, "`initial` to run")
    run.signal(signal.SIGINT)
    assert run.wait() == 130
    assert "Stopped. Continue with: umbel run --resume" in run.said()
    assert "Traceback" not in run.said() + run.server_log()
    wait_for(lambda: not run.processes.family(), "all processes to end")
    (tmp_path / "go-on").touch()
    run.start(None).complete()


def test_a_server_is_stopped_while_the_first_model_is_made(run: Run, processes: Processes, tmp_path: Path) -> None:
    """The exit code is 75, as after any stop by a signal, so that a supervisor starts the server again."""
    (tmp_path / "slow.py").write_text(SLOW)
    pki.Authority.create(tmp_path / "ca").issue(tmp_path / "tls", pki.server_id("umbel.local", "default", "steered"))
    run.start(manifest(app={"client": "slow:app", "config": {"size": 8}}), "--dry-run")
    wait_for((tmp_path / "begun").exists, "`initial` to run")
    run.signal(signal.SIGINT)
    assert run.wait() == 130
    (tmp_path / "begun").unlink()
    server = processes.start(
        [
            *("server", "--job", run.job, "--uid", "one", "--state", tmp_path / "state", "--tls", tmp_path / "tls"),
            *("--path", tmp_path, "--listen", "grpcs://127.0.0.1:0", "--admin", "127.0.0.1:0", "--http", "127.0.0.1:0"),
        ],
        environment={"UMBEL_TEST_CONTROL": str(run.control.folder)},
    )
    wait_for((tmp_path / "begun").exists, "`initial` to run")
    server.terminate()
    assert server.wait(60) == 75


def test_an_unwritable_output_does_not_end_the_run(run: Run) -> None:
    """/dev/full fails as a full disk does."""
    run.output = Path("/dev/full")
    assert run.start(manifest(rounds={"total": 1})).wait() == 0
    assert (run.path / "model.safetensors").exists()
