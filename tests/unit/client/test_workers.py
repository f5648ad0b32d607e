"""The worker processes that the user's code starts, such as those of a DataLoader."""

import subprocess
import sys
from pathlib import Path

import pytest
from needs import linux_only

SCRIPT = """
import multiprocessing
from umbel.client.environment.user_process import StartedBy, UserProcess, prepared

with prepared(UserProcess(StartedBy.SIMULATION)):
    {code}
"""


@linux_only
@pytest.mark.parametrize(
    ("code", "printed"),
    [
        ("print(1, flush=True); multiprocessing.Process(target=lambda: print(2)).start()", "1 2"),
        ("multiprocessing.set_start_method('spawn'); print(multiprocessing.get_start_method())", "spawn"),
    ],
    ids=["a worker does not run the script again", "the script may choose another method"],
)
def test_workers_of_a_script_without_a_main_guard(tmp_path: Path, code: str, printed: str) -> None:
    script = tmp_path / "train.py"
    script.write_text(SCRIPT.format(code=code))
    done = subprocess.run([sys.executable, script], cwd=tmp_path, capture_output=True, text=True)
    assert (done.returncode, done.stdout.split()) == (0, printed.split()), done.stderr
