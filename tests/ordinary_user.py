"""An ordinary user with ranges in /etc/subuid, for tests that run as root and need rootless podman or Slurm.

The user is `nobody`, in a mount namespace of the test's own. So the machine gets no account, and none of its files or
permissions change.
"""

import contextlib
import os
import pwd
import stat
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[1]
ACCOUNT = pwd.getpwnam("nobody")


@dataclass(frozen=True)
class OrdinaryUser:
    """``as_root``: the prefix for a command in the user's namespace, such as `mount`."""

    home: Path
    as_root: Sequence[str]

    @property
    def prefix(self) -> list[str]:
        """Execs a command as this user."""
        ids = (f"--reuid={ACCOUNT.pw_uid}", f"--regid={ACCOUNT.pw_gid}", "--clear-groups")
        variables = (f"HOME={self.home}", f"XDG_RUNTIME_DIR={self.home}", "USER=nobody")
        unset = [f"--unset={name}" for name in os.environ if name.startswith(("XDG_", "DBUS_"))]
        return [*self.as_root, "setpriv", *ids, "env", *unset, *variables]

    def give(self, folder: Path, *, reachable: bool = False) -> None:
        """``reachable``: also lets the user pass through the test's private folders above it."""
        for parent in folder.parents if reachable else ():
            if self.home.parent in parent.parents:
                parent.chmod(parent.stat().st_mode | stat.S_IXOTH)
        for path in (folder, *folder.rglob("*")):
            os.chown(path, ACCOUNT.pw_uid, ACCOUNT.pw_gid, follow_symlinks=False)


@contextlib.contextmanager
def ordinary_user(home: Path) -> Iterator[OrdinaryUser]:
    """``home``: a new folder in pytest's own temporary one."""
    home.parent.chmod(0o711)
    (home / "ranges").write_text("nobody:200000:65536\n")
    needed = [home.parent, ROOT, Path(sys.prefix), Path(sys.base_prefix), ROOT / ".venv/podman"]
    command = ["unshare", "--mount", "--propagation=private", sys.executable, __file__, home, *needed]
    with subprocess.Popen(list(map(str, command)), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"ready\n"
        user = OrdinaryUser(home, ["nsenter", f"--mount=/proc/{holder.pid}/ns/mnt"])
        user.give(home)
        yield user


def _hold_namespace(home: Path, *needed: Path) -> None:
    """Prepares the namespace, and keeps it until standard input is closed."""
    for file in ("/etc/subuid", "/etc/subgid"):
        subprocess.run(["mount", "--bind", home / "ranges", file], check=True)
    # A private folder above a needed one is covered by an empty one, in which only the needed one appears again.
    os.umask(0o022)
    descriptors = {folder.resolve(): os.open(folder, os.O_PATH) for folder in needed if folder.exists()}
    for folder, descriptor in sorted(descriptors.items()):
        for parent in reversed(folder.parents):
            if parent.exists() and not parent.stat().st_mode & stat.S_IXOTH:
                subprocess.run(["mount", "--types=tmpfs", "--options=mode=755", "tmpfs", parent], check=True)
        if not folder.exists():
            folder.mkdir(parents=True)
            source = f"/proc/{os.getpid()}/fd/{descriptor}"
            subprocess.run(["mount", "--no-canonicalize", "--bind", source, folder], check=True)
    subprocess.run(["mount", "--make-rshared", "/"], check=True)  # as under systemd, so that podman sees later mounts
    print("ready", flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    _hold_namespace(*map(Path, sys.argv[1:]))
