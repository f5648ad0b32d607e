"""The time of `umbel build --push` after a one-line edit, for a small and a large image, with a .git in the folder.

    python benchmarks/rebuild.py IMAGE [--gigabytes 4.5] [--repeat 5]

It needs root, buildah and docker-registry. IMAGE is Umbel's client image in a form that `buildah pull` takes, such as
oci-archive:FILE. The large image has a further layer of incompressible files in its base, in place of torch's GPU
libraries. A first build of each job, which is not counted, fills the caches. Then the jobs take turns, and the figures
are medians. The builder's store and the registry are temporary, and need three times the large image's size.
"""

import argparse
import os
import resource
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

UMBEL = (sys.executable, "-m", "umbel")
FILE_BYTES = 1_000_000


def call(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(f"{' '.join(map(str, command))} has failed:\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


@contextmanager
def run_registry(folder: Path) -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        host = f"127.0.0.1:{probe.getsockname()[1]}"
    settings, log = folder / "registry.yaml", folder / "registry.log"
    settings.write_text(f"version: 0.1\nstorage: {{filesystem: {{rootdirectory: {folder}}}}}\nhttp: {{addr: '{host}'}}")
    serve = ["docker-registry", "serve", str(settings)]
    with log.open("w") as output, subprocess.Popen(serve, stdout=output, stderr=output) as registry:
        try:
            while "listening on" not in log.read_text() and registry.poll() is None:
                time.sleep(0.1)
            yield host
        finally:
            registry.kill()


def make_base(client: str, name: str, gigabytes: float) -> None:
    container = call("buildah", "from", client)
    libraries = Path(call("buildah", "mount", container), "opt/libraries")
    libraries.mkdir()
    for number in range(round(gigabytes * 1e9 / FILE_BYTES)):
        (libraries / f"{number}.so").write_bytes(os.urandom(FILE_BYTES))
    call("buildah", "commit", "--rm", container, name)


def write_job(folder: Path) -> None:
    call(*UMBEL, "new", folder, "--template=numpy")
    call("git", "-C", folder, "init")
    call("git", "-C", folder, "add", "client.py")


def measure(job: Path, registry: str) -> tuple[float, float]:
    """Changes a line of the job's code. Returns the seconds of the build, and the CPU seconds of its processes."""
    with (job / "client.py").open("a") as code:
        code.write(f"# changed at {time.time()}\n")
    began = time.monotonic()
    cpu_before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    options = [f"--base=localhost/{job.name}-base", f"--push={registry}/{job.name}", "--plain-http"]
    call(*UMBEL, "build", job, "--builder=buildah", *options)
    return time.monotonic() - began, sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - cpu_before


def compare(home: Path, image: str, gigabytes: float, repeat: int) -> None:
    client = call("buildah", "pull", "--quiet", image)
    passes: dict[str, list[tuple[float, float]]] = {"small": [], "large": []}
    for name, added in zip(passes, (0, gigabytes), strict=True):
        make_base(client, f"localhost/{name}-base", added)
        write_job(home / name)
    with run_registry(home) as registry:
        for _ in range(1 + repeat):
            for name, results in passes.items():
                results.append(measure(home / name, registry))
    print("| image | s | CPU s |\n|---|---|---|")
    medians = [[statistics.median(column) for column in zip(*rows[1:], strict=True)] for rows in passes.values()]
    for name, (seconds, cpu_seconds) in zip(passes, medians, strict=True):
        size = call("buildah", "images", "--format={{.Size}}", f"localhost/{name}-base")
        print(f"| {size} | {seconds:.1f} | {cpu_seconds:.1f} |")
    print(f"| × | {' | '.join(f'{large / small:.2f}' for small, large in zip(*medians, strict=True))} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("image")
    parser.add_argument("--gigabytes", type=float, default=4.5, help="what the large image has in addition")
    parser.add_argument("--repeat", type=int, default=5)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as temporary:
        home = Path(temporary)
        storage = home / "storage.conf"
        storage.write_text(f'[storage]\ndriver = "overlay"\ngraphroot = "{home}/store"\nrunroot = "{home}/run"\n')
        os.environ.update(CONTAINERS_STORAGE_CONF=str(storage), XDG_CACHE_HOME=temporary, BUILDAH_ISOLATION="chroot")
        try:
            compare(home, options.image, options.gigabytes, options.repeat)
        finally:  # buildah leaves its storage mounted
            subprocess.run(["umount", "--lazy", home / "store/overlay"], capture_output=True, check=False)


if __name__ == "__main__":
    main()
