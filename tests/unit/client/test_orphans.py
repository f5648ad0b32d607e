"""Workers that outlive the user's process are ended, and this process then stops inheriting orphans."""

import subprocess
import sys

import pytest

from umbel.common.processes import orphans

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="Linux alone hands orphans to another process")
LEAVING = "import subprocess; print(subprocess.Popen(['sleep', '600'], stdout=subprocess.DEVNULL).pid)"


def orphan() -> int:
    """A process whose parent has ended."""
    return int(subprocess.run([sys.executable, "-c", LEAVING], stdout=subprocess.PIPE, check=True).stdout)


def test_orphans_are_inherited_and_killed_until_the_end() -> None:
    others = orphans.adopt()
    left = orphan()
    assert left in orphans.adopt() - others
    orphans.end(others)
    assert orphans.adopt() == others
    orphans.end(others)
    left = orphan()
    try:
        assert left not in orphans.adopt(), "it has gone to another process before"
    finally:
        orphans.end(others)
        subprocess.run(["kill", "-9", str(left)], check=True)
