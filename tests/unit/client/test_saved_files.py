"""The copy of a script's saved files leaves room on the state volume, and a full volume is noticed."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from umbel.common.contracts import kept_files

KEEP = """
import os, shutil, sys
from pathlib import Path
from umbel.client.environment import saved_files

state, parent, ballast = Path(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3])
(state / "ballast").write_bytes(bytes(ballast << 20))
results = [saved_files.keep(state, parent) for _ in range(2)]  # the second as in a pod that replaces the first
print(*results, *sorted(name for _, _, names in os.walk(state) for name in names), shutil.disk_usage(state).free >> 20)
"""
ON_20_MIB = ["unshare", "-rm", "sh", "-ec", 'mount -t tmpfs -o size=20m none "$0"; "$@"']


def keep_on_small_volume(state: Path, parent: Path, ballast_mib: int = 0) -> list[str]:
    """Returns the two results, the volume's files, and its free MiB."""
    if sys.platform != "linux" or subprocess.run(["unshare", "-rm", "true"], check=False).returncode:
        pytest.skip("needs a mount namespace")
    state.mkdir()
    command = [*ON_20_MIB, state, sys.executable, "-c", KEEP, state, parent, str(ballast_mib)]
    return subprocess.check_output(command, text=True).split()


@pytest.mark.parametrize(
    ("mebibytes", "expected"),
    [
        ({"new": 3}, ["True", "True", "ballast", "new", "17"]),
        ({"oldest": 1, "old": 2, "new": 3}, ["False", "False", "ballast", "new", "oldest", "16"]),
    ],
)
def test_the_newest_files_are_kept_and_16_mib_stay_free(mebibytes: dict, expected: list[str], tmp_path: Path) -> None:
    folder = tmp_path / "tmp" / kept_files.FOLDER
    folder.mkdir(parents=True)
    for time, (name, size) in enumerate(mebibytes.items()):
        (folder / name).write_bytes(bytes(size << 20))
        os.utime(folder / name, (time, time))
    assert keep_on_small_volume(tmp_path / "state", tmp_path / "tmp") == expected


@pytest.mark.parametrize(("ballast_mib", "is_kept"), [(10, "True"), (20, "False")])
def test_a_script_that_saves_into_the_state_may_fill_it(ballast_mib: int, is_kept: str, tmp_path: Path) -> None:
    assert keep_on_small_volume(tmp_path / "state", tmp_path / "state", ballast_mib)[0] == is_kept
