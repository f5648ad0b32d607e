"""The exit code of a server that cannot start says whether another start may succeed."""

import errno
from pathlib import Path
from typing import Any

import pytest

from umbel.common import files
from umbel.common.contracts import exit_codes
from umbel.server import app
from umbel.server.options import Options
from umbel.server.storage.state_lock import StateLock


@pytest.mark.parametrize("fault", [errno.ENOSPC, errno.EIO, errno.ESTALE])
def test_a_server_whose_disk_is_full_or_away_does_not_say_that_its_settings_are_wrong(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: int
) -> None:
    """On Kubernetes a job is Failed after three ends with status 2 in a row."""
    job = tmp_path / "job.yaml"
    job.write_text(JOB)
    state = tmp_path / "state"
    state.mkdir()

    def full(*_: Any, **__: Any) -> None:
        raise OSError(fault, "the volume does not take it")

    monkeypatch.setattr(files, "replace", full)
    assert served(job, state, monkeypatch) == exit_codes.UNUSABLE_DISK


def test_state_locked_by_the_previous_server_is_not_a_configuration_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The kubelet of the old server's node is dead, and its process goes on. The operator has deleted the pod by force,
    and the volume is on NFS, which gives it to both."""
    job = tmp_path / "job.yaml"
    job.write_text(JOB)
    earlier = StateLock(tmp_path / "state")
    code = served(job, tmp_path / "state", monkeypatch)
    earlier.release()
    assert "in use by another server" in capsys.readouterr().err
    assert code == exit_codes.UNUSABLE_DISK


def served(job: Path, state: Path, monkeypatch: pytest.MonkeyPatch) -> int:
    for module, name in (
        (app.hardening, "harden"),
        (app.hardening, "allow_connections"),
        (app.allocator, "return_freed"),
    ):
        monkeypatch.setattr(module, name, lambda: None)
    here = "127.0.0.1:0"
    return app.run(Options(job, state, "uid", (), job.parent, here, here, "umbel.local", None, None, None, ()))


JOB = """
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: digits}
spec:
  app: {client: "client:app"}
  rounds: {total: 3}
  silos: [{name: a, dataset: a}, {name: b, dataset: b}, {name: c, dataset: c}]
"""
