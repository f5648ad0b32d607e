"""DP-SGD runs in one process, and `umbel run` says so before it starts any."""

from pathlib import Path

import pytest

import umbel
from umbel.cli.run import run_command
from umbel.errors import CliError


@pytest.mark.parametrize("more", [[], ["--dry-run"]])
def test_several_ranks_are_refused_at_once(tmp_path: Path, more: list[str]) -> None:
    privacy = {"differentialPrivacy": {"unit": "Example", "epsilon": 8, "delta": 1e-6, "clip": 1}}
    (tmp_path / "job.yaml").write_text(umbel.Job("absent:app", rounds=2, privacy=privacy).yaml())
    with pytest.raises(CliError, match=r"--ranks 2: DP-SGD .* remove the option"):
        run_command.main([str(tmp_path / "job.yaml"), "--ranks", "2", *more], standalone_mode=False)
