"""Memory and CPU time of jobs with large models over two silos, with and without the encrypted spool.

    python benchmarks/large_models.py compare [--release COMMIT]   # --megabytes without and with the spool, and Int4
    python benchmarks/large_models.py fused [--release COMMIT]     # --megabytes: CPU time of DiLoCo with Int4
    python benchmarks/large_models.py limited                      # 220 MB and 2.2 GB, the server within 1 GiB
    python benchmarks/large_models.py pretrained                   # google/flan-t5-base, the server within 1 GiB
    python benchmarks/large_models.py int4                         # 100 MB: a silo's memory for the codec
    python benchmarks/large_models.py trainer                      # distilgpt2 on 2 × 2 ranks, within the estimate

It needs Linux, 16 GB of memory and 40 GB of disk. `limited` also kills and restarts the server before the last
round. The limit is a cgroup, which the benchmark makes below its own and removes; that needs root. With cgroup v2, name
a parent that has no processes and offers the memory controller by --cgroup.

Memory is the sampled peak of all of a party's processes, without mapped files.
``CPU s`` is that of one round, with its checkpoint: the median of all rounds but the first and last.
"""

import argparse
import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import numpy as np
import xxhash
from helpers import aims
from helpers.drifting import app_section
from helpers.parties import SERVER, PeakMemory, Samples, memory_limit, run
from helpers.processes import HELPERS, ONE_THREAD, ROOT, Work, write_job
from ml_dtypes import bfloat16
from safetensors import safe_open
from safetensors.numpy import save_file

from umbel.client.ranks.rendezvous import free_port
from umbel.job import load, resolve
from umbel.runner.planning.estimate import model_size
from umbel.server.storage.tensors import digest_of, read_model
from umbel.sizing.job import job_needs

MIB = 2**20
SILOS = ("s0", "s1")
TENSOR_MB, TENSORS_IN_A_SHARD = 20, 25
PRETRAINED = "google/flan-t5-base"


def row(samples: Samples, name: str, nbytes: int) -> str:
    server, everybody = samples.seconds()
    return f"| {name} | {samples.server / MIB:,.0f} | {samples.silo / nbytes:.2f} | {server:.2f} | {everybody:.2f} |"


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


def echoed(name: str, megabytes: int, rounds: int, spool: bool, codec: str = "None", **how: Any) -> list[float]:
    """Runs a job whose silos add 1 to every weight, checks its result, and returns `Samples.seconds`."""
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder:
        home = Path(folder)
        compression = {"updates": codec, "model": codec}
        samples = run(home, work_from(write_zeros(home, megabytes), rounds, spool, compression=compression), **how)
        wanted = np.array(rounds, bfloat16).view(np.uint16)
        with safe_open(result_in(home), "numpy") as file:
            tensors = (file.get_tensor(f"layer.{n}") for n in range(megabytes // TENSOR_MB))
            if codec == "None" and not all((tensor.view(np.uint16) == wanted).all() for tensor in tensors):
                raise SystemExit(f"{name}: the result is wrong")
    print(row(samples, f"{megabytes:,} MB, {name}", megabytes * 10**6), flush=True)
    return samples.seconds()


@contextlib.contextmanager
def runtime_of(commit: str | None) -> Iterator[Path | None]:
    """Yields a folder with the package `umbel` of that commit, or None without one."""
    with tempfile.TemporaryDirectory(prefix="umbel-release-") as folder:
        if commit:
            archive = subprocess.check_output(["git", "archive", commit, "runtime"], cwd=ROOT)
            subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
        yield Path(folder, "runtime") if commit else None


def compare(options: argparse.Namespace) -> None:
    """A job runs at the same time as that of the release, so that other work on the machine slows them alike."""
    cases = {"no spool": (False, "None"), "spool": (True, "None"), "Int4": (False, "Int4")}
    ratios = []
    with runtime_of(options.release) as runtime, ThreadPoolExecutor() as pool:
        for name, case in cases.items():
            now = pool.submit(echoed, name, options.megabytes, 5, *case)
            if options.release:
                before = echoed(f"{name}, {options.release}", options.megabytes, 5, *case, runtime=runtime)
                ratios.append(f"{name}: the server takes {now.result()[0] / before[0]:.2f} × its earlier CPU time")
            now.result()
    print("", *ratios, sep="\n")


def fused(options: argparse.Namespace) -> None:
    """DiLoCo, with enough rounds that those in which the loops are compiled do not reach the median."""

    def measure(codec: str, runtime: Path | None = None) -> tuple[float, float, bytes]:
        """Returns the CPU seconds of the server and of all silos, and the digest of the final weights."""
        spec = app_section(options.megabytes, options.dtype)
        work = Work(0, options.rounds, timeout=3600, compression=codec, strategy="{name: DiLoCo}", spec=spec)
        with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder:
            samples = run(Path(folder), work, SILOS[: options.silos], runtime=runtime)
            digest = xxhash.xxh3_128_digest(read_model(result_in(Path(folder)), mapped=True)[1].data)
        name = f"{options.megabytes:,} MB, {codec}" + (f", {options.release}" if runtime else "")
        print(row(samples, name, options.megabytes * 10**6), flush=True)
        server, everybody = samples.seconds()
        return server, everybody - server, digest

    _, plain_silos, _ = measure("None")
    server, silos, digest = measure("Int4")
    if options.release:
        with runtime_of(options.release) as runtime:
            earlier_server, _, earlier_digest = measure("Int4", runtime)
        if digest != earlier_digest:
            raise SystemExit(f"the model differs from that of {options.release}")
        print(
            f"\nThe models have the same bits. The server takes {server / earlier_server:.2f} × its earlier CPU time."
        )
    print()
    aims.report("a silo's CPU time with Int4 ÷ without", silos / plain_silos, at_most=1.3)


def limited(options: argparse.Namespace) -> None:
    with memory_limit(SERVER, 1024 * MIB, options.cgroup) as group:
        small, large = (
            echoed("spool, 1 GiB", size, 3, True, groups={SERVER: group}, kill=SERVER)[1] for size in (220, 2200)
        )
    print(f"\nTen times the model takes {large / small:.1f} × the CPU time.")


def pretrained(options: argparse.Namespace) -> None:
    from helpers import flan
    from huggingface_hub import snapshot_download
    from transformers import AutoModelForSeq2SeqLM

    base = snapshot_download(PRETRAINED, allow_patterns=["*.json", "*.safetensors", "*.model"])
    with (
        tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder,
        memory_limit(SERVER, 1024 * MIB, options.cgroup) as group,
    ):
        home, app = Path(folder), {"client": "flan:app", "config": {"base": base}}
        samples = run(home, work_from(Path(base), 3, True, app=app), groups={SERVER: group})
        result = result_in(home)
        print(row(samples, f"{PRETRAINED}, spool, 1 GiB", result.stat().st_size), end="\n\n")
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
        print(row(samples, f"100 MB, {codec}", 100 * 10**6), flush=True)
        return samples.silo

    with ThreadPoolExecutor() as pool:
        plain, encoded = pool.map(silo_bytes, ("None", "Int4"))
    print(f"\nWith Int4, a silo needs {(encoded - plain) / (200 * 10**6):.2f} float32 copies of the model more.")


def plain_ranks(home: Path, args: list[str]) -> int:
    """Returns the peak memory of trainer_script.py on two ranks, outside a job."""
    variables = {"WORLD_SIZE": "2", "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(free_port())}
    variables |= {"ACCELERATE_USE_CPU": "true", "GLOO_SOCKET_IFNAME": "lo", **ONE_THREAD}
    ranks = {}
    for rank in "01":
        own = os.environ | variables | {"RANK": rank, "LOCAL_RANK": rank}
        command = [sys.executable, str(HELPERS / "trainer_script.py"), *args]
        ranks[subprocess.Popen(command, cwd=home, env=own, stdout=subprocess.DEVNULL)] = PeakMemory()
    while any(process.poll() is None for process in ranks):
        for process, memory in ranks.items():
            memory.sample(process.pid)
        time.sleep(0.02)
    if any(process.returncode for process in ranks):
        raise SystemExit("the plain script has failed")
    return sum(memory.peak for memory in ranks.values())


def trainer(options: argparse.Namespace) -> None:
    """DiLoCo with Int4, twice. In the second job, one silo is killed before the last round."""
    args = [options.model, "types"]
    silos = SILOS[: options.silos]
    spec = {"app": {"script": "trainer_script.py", "args": args}, "evaluation": {"timeoutSeconds": 3600}}
    spec["rounds"] = {"total": 3, "timeoutSeconds": 3600, "gatherSeconds": 3600, "quorum": len(silos)}
    spec["privacy"] = {"minCohort": len(silos), "allowSmallCohort": True, "minExamples": 1}
    work = Work(0, 3, compression="Int4", strategy="{name: DiLoCo}", ranks=2, spec=spec)
    with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder:
        job = resolve(load(write_job(Path(folder), silos, work)))
        size = model_size(job, HELPERS)
        assert size is not None
        estimate = job_needs(job, size.layout, work.ranks).silo.memory.peak
        plain = plain_ranks(Path(folder), args)
    digests = set()
    for kill in ("", silos[0]):
        with tempfile.TemporaryDirectory(prefix="umbel-bench-") as folder, contextlib.ExitStack() as held:
            groups = {silo: held.enter_context(memory_limit(silo, estimate + plain, options.cgroup)) for silo in silos}
            samples = run(Path(folder), work, silos, groups=groups, kill=kill)
            if any("SIGKILL" in log.read_text() for log in Path(folder).glob("*/client.log")):
                raise SystemExit("a silo has run out of memory")
            digests.add(digest_of(result_in(Path(folder))))
        name = f"{kill or 'none'} killed; Umbel adds {(samples.silo - plain) // MIB:,} MiB to a silo"
        print(row(samples, name, size.layout.nbytes), flush=True)
    print(f"\nThe limit: {plain // MIB:,} MiB for the plain script, and the estimate of {estimate // MIB:,} MiB.")
    if len(digests) > 1:
        raise SystemExit("the two models differ")
    print("The two models have the same bits.")


def main() -> None:
    cases = {case.__name__: case for case in (compare, fused, limited, pretrained, int4, trainer)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("case", choices=cases)
    parser.add_argument("--release", help="a commit to compare with")
    parser.add_argument("--cgroup", type=Path, help="the cgroup below which the limited ones are made")
    parser.add_argument("--megabytes", type=int, default=200, help="for `compare` and `fused`")
    parser.add_argument("--dtype", choices=("bfloat16", "float32"), default="bfloat16", help="for `fused`")
    parser.add_argument("--rounds", type=int, default=10, help="for `fused`; a large model needs only 5")
    parser.add_argument("--model", default="distilbert/distilgpt2", help="for `trainer`")
    parser.add_argument("--silos", type=int, choices=(1, 2), default=2, help="for `fused` and `trainer`")
    options = parser.parse_args()
    print("| job | server MiB | silo, × the model | CPU s, server | CPU s, all |\n|---|---|---|---|---|", flush=True)
    cases[options.case](options)


if __name__ == "__main__":
    main()
