"""The first process of a container: builds its file system, and executes its command.

It runs without site-packages, in new mount and process namespaces. Its argument is a file with the keys
`root`, `mounts`, `command`, `environment` and `directory`.
"""

import json
import os
import sys
from pathlib import Path

from umbel_cluster import linux

MS_RDONLY, MS_REMOUNT = 1, 32


def bind(source: Path, target: Path, *, read_only: bool) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    if source.is_dir():
        target.mkdir(exist_ok=True)
    elif not target.exists():
        target.touch()
    linux.mount(str(source), target, flags=linux.MS_BIND | linux.MS_REC)
    if read_only:
        linux.mount("none", target, flags=linux.MS_BIND | MS_REMOUNT | MS_RDONLY)


def main() -> None:
    container = json.loads(Path(sys.argv[1]).read_text())
    root = Path(container["root"])
    root.mkdir(exist_ok=True)
    linux.mount("tmpfs", root, "tmpfs")
    for folder in ("proc", "tmp", "dev/shm", "app"):
        (root / folder).mkdir(parents=True)
    linux.mount("proc", root / "proc", "proc")
    for target, (source, read_only) in sorted(container["mounts"].items()):  # a folder comes before its content
        bind(Path(source), root / target.lstrip("/"), read_only=read_only)
    os.chroot(root)
    os.chdir(container["directory"])
    os.execvpe(container["command"][0], container["command"], container["environment"])


if __name__ == "__main__":
    main()
