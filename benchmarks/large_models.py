"""Memory and CPU time of jobs with large models over two silos, with and without the encrypted spool.

    python benchmarks/large_models.py compare [--release COMMIT]   # 400 MB with and without the spool
    python benchmarks/large_models.py limited                      # 220 MB and 2.2 GB, the server within 1 GiB
    python benchmarks/large_models.py pretrained                   # google/flan-t5-base, the server within 1 GiB
    python benchmarks/large_models.py int4                         # 100 MB: a silo's memory for the codec

It needs Linux, 16 GB of memory and 40 GB of disk. `limited` also kills and restarts the server before the last
round. The limit is a cgroup, which the benchmark makes below its own and removes; that needs root. With cgroup v2, name
a parent that has no processes and offers the memory controller by --cgroup.

Memory is the largest of 20 samples a second, without mapped files. ``silo`` is that of a silo's processes until the
last round begins. ``CPU s`` is that of one round, with its checkpoint: the median of all rounds but the first and last.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy as np
import psutil
from ml_dtypes import bfloat16
from processes import Server, Work
from safetensors import safe_open
from safetensors.numpy import save_file

MIB = 2**20
SILOS = ("s0", "s1")
TENSOR_MB, TENSORS_IN_A_SHARD = 20, 25
PRETRAINED = "google/flan-t5-base"


@dataclass
class Samples:
    """Peak bytes of the server and of a silo, and the CPU seconds of the server and of all at the end of each round."""

    server: int = 0
    silo: int = 0
    cpu: list[tuple[float, float]] = field(default_factory=list)

    def seconds(self) -> list[float]:
        return [statistics.median(b - a for a, b in pairwise(column)) for column in zip(*self.cpu, strict=True)]

    def row(self, name: str, nbytes: int) -> str:
        server, everybody = self.seconds()
        return f"| {name} | {self.server / MIB:,.0f} | {self.silo / nbytes:.2f} | {server:.1f} | {everybody:.1f} |"


@contextlib.contextmanager
def one_gibibyte(parent: Path | None) -> Iterator[Path]:
    """Yields a new cgroup with that much memory, including the page cache."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    parent = parent or Path(f"/sys/fs/cgroup/memory{own['memory']}" if "memory" in own else f"/sys/fs/cgroup{own['']}")
    group = parent / f"umbel-benchmark-{os.getpid()}"
    group.mkdir()
    try:
        (group / ("memory.limit_in_bytes" if "memory" in own else "memory.max")).write_text(str(1024 * MIB))
        yield group
    finally:
        group.rmdir()


def family(pid: int) -> list[psutil.Process]:
    with contextlib.suppress(psutil.Error):
        process = psutil.Process(pid)
        return [process, *process.children(recursive=True)]
    return []


def own_memory(processes: list[psutil.Process]) -> int:
    """A silo's processes share their buffers, which count once."""
    private = shared = 0
    for process in processes:
        with contextlib.suppress(OSError, KeyError):
            status = dict(line.split(":", 1) for line in Path(f"/proc/{process.pid}/status").read_text().splitlines())
            private += int(status["RssAnon"].split()[0])
            shared = max(shared, int(status["RssShmem"].split()[0]))
    return 1024 * (private + shared)


def cpu_seconds(pid: int) -> float:
    return sum(sum(process.cpu_times()[:2]) for process in family(pid))


def run(home: Path, work: Work, runtime: Path | None = None, group: Path | None = None, kill: bool = False) -> Samples:
    """Runs a job to its end. ``group``: the server's cgroup. ``kill``: the server is killed before the last round."""
    server, samples, history = Server(home, SILOS, work, runtime=runtime), Samples(), home / "state/history.jsonl"
    clients: list[subprocess.Popen[bytes]] = []
    silo: list[psutil.Process] = []
    limited = 0
    try:
        while server.process.poll() is None:
            if group and limited != server.process.pid:
                (group / "cgroup.procs").write_text(str(limited := server.process.pid))
            if not clients and (home / "endpoints").exists():
                clients = [server.client(name, server.url()) for name in SILOS]
            if any(client.poll() for client in clients):
                break
            samples.server = max(samples.server, own_memory([psutil.Process(server.process.pid)]))
            if clients and len(samples.cpu) < work.rounds - 1:
                silo = silo if len(silo) > 1 else family(clients[0].pid)
                samples.silo = max(samples.silo, own_memory(silo))
                if history.exists() and history.read_text().count('"Committed"') > len(samples.cpu):
                    own = cpu_seconds(server.process.pid)
                    samples.cpu.append((own, own + sum(cpu_seconds(client.pid) for client in clients)))
                    if kill and len(samples.cpu) == work.rounds - 1:
                        server.kill_and_restart()
                        continue
            time.sleep(0.05)
        if server.process.poll() != 0 or any(client.wait() for client in clients):
            logs = "".join(log.read_text()[-2000:] for log in home.rglob("*.log"))
            raise SystemExit(f"the job has failed, and the server's status is {server.process.poll()}:\n{logs}")
    finally:
        left = [it for process in (server.process, *clients) if process.poll() is None for it in family(process.pid)]
        for process in left:
            process.kill()
        psutil.wait_procs(left)
    return samples


def work_from(initial: Path, rounds: int, spool: bool, **spec: Any) -> Work:
    spec["model"] = {"initial": {"from": "Checkpoint", "uri": str(initial)}}
    return Work(0, rounds, timeout=3600, spec=spec | ({"server": {"spool": "Encrypted"}} if spool else {}))


def result_in(home: Path) -> Path:
    return max(home.glob("state/checkpoints/checkpoint-*")) / "model.safetensors"


def write_zeros(folder: Path, megabytes: int) -> Path:
    """Writes a bfloat16 model. A small one is a single file, which earlier releases can read too."""
    zeros = np.zeros(TENSOR_MB * 10**6 // 2, bfloat16)
    files = {f"layer.{n}": f"shard-{n // TENSORS_IN_A_SHARD}.safetensors" for n in range(megabytes // TENSOR_MB)}
    for file in set(files.values()):
        save_file({name: zeros for name in files if files[name] == file}, folder / file, {"buffers": "[]"})
    (folder / "model.safetensors.index.json").write_text(json.dumps({"metadata": {"buffers": []}, "weight_map": files}))
    return folder if len(files) > TENSORS_IN_A_SHARD else folder / files["layer.0"]


def echoed(name: str, megabytes: int, rounds: int, spool: bool, **how: Any) -> float:
    """Runs a job whose silos add 1 to every weight, checks its result, and returns the CPU seconds of a round."""
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder:
        home = Path(folder)
        samples = run(home, work_from(write_zeros(home, megabytes), rounds, spool), **how)
        wanted = np.array(rounds, bfloat16).view(np.uint16)
        with safe_open(result_in(home), "numpy") as file:
            tensors = (file.get_tensor(f"layer.{n}") for n in range(megabytes // TENSOR_MB))
            if not all((tensor.view(np.uint16) == wanted).all() for tensor in tensors):
                raise SystemExit(f"{name}: the result is wrong")
    print(samples.row(f"{megabytes:,} MB, {name}", megabytes * 10**6), flush=True)
    return samples.seconds()[1]


def compare(options: argparse.Namespace) -> None:
    """The jobs run at the same time, so that other work on the machine slows them alike."""
    with tempfile.TemporaryDirectory(prefix="umbel-release-") as folder, ThreadPoolExecutor() as pool:
        plain, spooled = (pool.submit(echoed, name, 400, 5, name == "spool") for name in ("no spool", "spool"))
        if options.release:
            archive = subprocess.check_output(
                ["git", "archive", options.release, "runtime"], cwd=Path(__file__).parents[1]
            )
            subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
            echoed(options.release, 400, 5, False, runtime=Path(folder) / "runtime")
        print(f"\nWith the spool, a round takes {spooled.result() / plain.result():.2f} × the CPU time.")


def limited(options: argparse.Namespace) -> None:
    with one_gibibyte(options.cgroup) as group:
        small, large = (echoed("spool, 1 GiB", size, 3, True, group=group, kill=True) for size in (220, 2200))
    print(f"\nTen times the model takes {large / small:.1f} × the CPU time.")


def pretrained(options: argparse.Namespace) -> None:
    import flan
    from huggingface_hub import snapshot_download
    from transformers import AutoModelForSeq2SeqLM

    base = snapshot_download(PRETRAINED, allow_patterns=["*.json", "*.safetensors", "*.model"])
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder, one_gibibyte(options.cgroup) as group:
        home, app = Path(folder), {"client": "flan:app", "config": {"base": base}}
        samples = run(home, work_from(Path(base), 3, True, app=app), group=group)
        result = result_in(home)
        print(samples.row(f"{PRETRAINED}, spool, 1 GiB", result.stat().st_size), end="\n\n")
        if "umbel:" in (log := (home / "server.log").read_text()):
            raise SystemExit(f"the server has warned:\n{log}")
        shutil.copy(Path(base) / "config.json", result.parent)
        for name, place in (("before", base), ("after", result.parent)):
            model, loading = AutoModelForSeq2SeqLM.from_pretrained(place, output_loading_info=True)
            loss = flan.evaluate(model, [flan.batch_of(base, 13)])["loss"]
            print(f"{name}: a loss of {loss:.3f} on other sums; {len(loading['missing_keys'])} tensors are missing")


def int4(_: argparse.Namespace) -> None:
    def silo_bytes(codec: str) -> int:
        with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder:
            home, compression = Path(folder), {"updates": codec, "model": codec}
            samples = run(home, work_from(write_zeros(home, 100), 4, False, compression=compression))
        print(samples.row(f"100 MB, {codec}", 100 * 10**6), flush=True)
        return samples.silo

    with ThreadPoolExecutor() as pool:
        plain, encoded = pool.map(silo_bytes, ("None", "Int4"))
    print(f"\nWith Int4, a silo needs {(encoded - plain) / (200 * 10**6):.2f} float32 copies of the model more.")


def main() -> None:
    cases = {case.__name__: case for case in (compare, limited, pretrained, int4)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("case", choices=cases)
    parser.add_argument("--release", help="a commit to compare with")
    parser.add_argument("--cgroup", type=Path, help="the cgroup below which the server's is made")
    options = parser.parse_args()
    print("| job | server MiB | silo, × the model | CPU s, server | CPU s, all |\n|---|---|---|---|---|", flush=True)
    cases[options.case](options)


if __name__ == "__main__":
    main()
