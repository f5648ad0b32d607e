"""Compares `umbel export` with the script's own start and its own `save_pretrained`.

    python benchmarks/exporting.py [--layers 12] [--lora] [--merge]

The model is a GPT-2 with random weights, and its file and record are written as a server would, without a training.
The bound is the script's start plus twice its time to write the model, and two copies of the model in memory. Memory is
the sampled peak of all processes, above that of a script that has only imported its libraries. It leaves out the
unchanged pages of mapped files, which belong to the kernel's cache.
"""

import argparse
import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

import psutil

import umbel
from umbel.common.threads import ONE_THREAD
from umbel.job import resolve
from umbel.provenance.digest import describe_stored_tensors
from umbel.provenance.origin import RUN, start_origin
from umbel.provenance.record import build_record
from umbel.provenance.record_file import write_record

BASE = "import transformers as t; t.GPT2LMHeadModel(t.GPT2Config(n_layer={})).save_pretrained('base')"
SCRIPT = """
import os, sys, time
import psutil
from peft import LoraConfig, get_peft_model
from transformers import GPT2LMHeadModel
from umbel import script

memory = psutil.Process().memory_info()
libraries = memory.rss - memory.shared
model = GPT2LMHeadModel.from_pretrained("base")
if "lora" in sys.argv:
    model = get_peft_model(model, LoraConfig(task_type="CAUSAL_LM", fan_in_fan_out=True))
for _ in script.rounds(range(1), model, examples=1):
    began = time.perf_counter(), time.process_time()
    (model.merge_and_unload() if "merge" in sys.argv else model).save_pretrained("own")
    print(time.perf_counter() - began[0], time.process_time() - began[1], libraries, flush=True)
    os._exit(0)
"""


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float
    peak_bytes: int
    output: str


def measure(*arguments: str) -> Cost:
    before = os.times()
    peak = 0
    environment = {**os.environ, **ONE_THREAD, "HF_HUB_DISABLE_PROGRESS_BARS": "1"}
    child = psutil.Popen([sys.executable, *arguments], stdout=subprocess.PIPE, text=True, env=environment)
    while child.poll() is None:
        with contextlib.suppress(psutil.NoSuchProcess):
            memories = [process.memory_info() for process in (child, *child.children(recursive=True))]
            peak = max(peak, sum(memory.rss - memory.shared for memory in memories))
        time.sleep(0.05)
    if child.returncode:
        sys.exit(f"{' '.join(arguments)} has failed")
    after = os.times()
    cpu_seconds = after.children_user + after.children_system - before.children_user - before.children_system
    return Cost(after.elapsed - before.elapsed, cpu_seconds, peak, child.communicate()[0])


def write_job(layers: int, arguments: list[str]) -> None:
    measure("-c", BASE.format(layers))
    Path("train.py").write_text(SCRIPT)
    job = umbel.Job(script="train.py", args=arguments)
    Path("job.yaml").write_text(job.yaml())
    model = Path("model.safetensors")
    measure("-m", "umbel", "initial", ".", "-o", str(model))
    origin = start_origin(Path(), resolve(job.manifest), "benchmark", RUN, has_rounds=False)
    write_record(model, build_record(origin, [], 0, describe_stored_tensors(model)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--layers", type=int, default=12)
    parser.add_argument("--lora", action="store_true")
    parser.add_argument("--merge", action="store_true", help="implies --lora")
    options = parser.parse_args()
    arguments = ["lora", "merge"] if options.merge else ["lora"] if options.lora else []
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        write_job(options.layers, arguments)
        size = Path("base/model.safetensors").stat().st_size
        alone = measure("train.py", *arguments)
        shutil.rmtree("own")
        merge = ["--merge"] if options.merge else []
        export = measure("-m", "umbel", "export", ".", "--model", "model.safetensors", "-o", "served", *merge)
    writing, cpu_writing, libraries = map(float, alone.output.split())
    for clock, own, write, taken in (
        ("wall", alone.seconds, writing, export.seconds),
        ("CPU", alone.cpu_seconds, cpu_writing, export.cpu_seconds),
    ):
        ratio = taken / (own + write)
        print(
            f"{clock}: start {own - write:.2f} s, write {write:.2f} s, export {taken:.2f} s: {ratio:.2f} of the bound"
        )
    print(f"memory: {(export.peak_bytes - libraries) / size:.2f} copies of {size / 1e6:.0f} MB")


if __name__ == "__main__":
    main()
