"""The command as a container runs it: as process 1, for which the kernel drops every signal that has no handler."""

import subprocess
import sys

import pytest

from umbel.common.contracts import exit_codes

pytestmark = pytest.mark.system

AS_PROCESS_1 = ["unshare", "--user", "--map-root-user", "--pid", "--fork", "--kill-child"]
TERM_DURING_IMPORTS = """
import os, signal, sys
from umbel.cli.start import main

assert os.getpid() == 1
sys.addaudithook(lambda event, details: event == "import" and details[0] == "click" and os.kill(1, signal.SIGTERM))
main()
"""


@pytest.mark.parametrize("command", ["server", "client"])
def test_a_container_that_is_stopped_while_it_starts_ends_at_once(command: str) -> None:
    arguments = [*AS_PROCESS_1, sys.executable, "-c", TERM_DURING_IMPORTS, command, "--help"]
    done = subprocess.run(arguments, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (exit_codes.STOPPED, "", "")
