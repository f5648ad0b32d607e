"""A real `systemd --user` for an `OrdinaryUser`, also on a machine that has not booted with systemd.

It has a cgroup of its own, and sees none of the machine's /run. So there is no logind and no journal.
"""

import contextlib
import os
import secrets
import subprocess
from collections.abc import Iterator
from pathlib import Path

from ordinary_user import OrdinaryUser
from process.harness import wait_for
from umbel_cluster import cgroups
from umbel_cluster.processes import mortal

# Moves into the cgroup $0, and runs its arguments where that cgroup is the root of the only hierarchy.
IN_CGROUP = """echo 0 >"$0/cgroup.procs" && exec unshare --cgroup --mount sh -ec '
mount -t tmpfs tmpfs /sys/fs/cgroup; mount -t cgroup2 cgroup2 /sys/fs/cgroup; exec "$@"' - "$@"
"""


@contextlib.contextmanager
def user_systemd(user: OrdinaryUser) -> Iterator[None]:
    """The user's mount namespace has to have a /run of its own. Ends all that systemd has started."""
    name = f"umbel-systemd-{secrets.token_hex(4)}"
    group = Path("/sys/fs/cgroup" if cgroups.V2.exists() else "/sys/fs/cgroup/unified", name)
    subprocess.run([*user.as_root, "mkdir", "-p", "/run/systemd/system"], check=True)  # the sign of a boot with systemd
    as_user = user.prefix[len(user.as_root) :]
    command = [*user.as_root, "sh", "-c", IN_CGROUP, str(group), *as_user, "/lib/systemd/systemd", "--user"]
    group.mkdir()
    try:
        user.give(group)
        with subprocess.Popen(mortal(command), env={"PATH": os.environ["PATH"]}) as systemd:
            try:
                wait_for(lambda: systemd.poll() is not None or (user.home / "systemd/private").exists(), "systemd")
                assert systemd.poll() is None
                yield
            finally:
                systemd.kill()
    finally:
        cgroups.remove(name)
