"""When Numba is imported, and that a party goes on without it."""

import logging
import os
import subprocess
import sys
from pathlib import Path

import pytest
from unit.core.sized_jobs import container

from umbel.client import fused_loops
from umbel.core.task_batch import JoinedJob
from umbel.fused import compiler
from umbel.fused.compiler import Kernel
from umbel.sizing.need import GIB, MIB
from umbel.tensors.layout import Layout

KERNEL = Kernel("read_sum", "float64")


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[Kernel]:
    """The kernels that a silo asks for. Nothing is compiled."""
    kernels: list[Kernel] = []
    monkeypatch.setattr(fused_loops, "compile_in_background", kernels.extend)
    monkeypatch.setattr(fused_loops, "_requested", set())
    monkeypatch.setattr("umbel.common.cores._threads", 1)
    return kernels


def joined(weights: int, dtype: str = "bfloat16", codec: str = "int4") -> JoinedJob:
    layout = Layout.build([("w", dtype, (weights,), False)])
    return JoinedJob("", 0, {}, layout, codec=codec, model_differences=codec == "int4")


def run_python(code: str, **variables: str) -> str:
    prelude = f"import os, threading\nfrom umbel.fused.compiler import *\nKERNEL = {KERNEL}\n"
    command = [sys.executable, "-c", prelude + code]
    ended = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=True)
    return ended.stdout + ended.stderr


@pytest.mark.parametrize("job", [joined(10**6), joined(10**8, "float16"), joined(10**8, codec="")])
def test_a_silo_compiles_nothing_that_would_not_repay_it(started: list[Kernel], job: JoinedJob) -> None:
    fused_loops.start_for_encoding(job)
    fused_loops.start_for_receiving(job)
    assert not started


@pytest.mark.parametrize(("training", "fits"), [(1500 * MIB, True), (1600 * MIB, False)])
def test_a_silo_compiles_once_if_its_training_has_left_room(
    started: list[Kernel], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, training: int, fits: bool
) -> None:
    """The training has freed its memory by now, and will take it again. Shared memory and the model's difference take
    241 MiB, and Numba with its margin 300. Files stand in for the kernel's."""
    status = f"VmHWM:\t{training // 1024 + 300_000} kB\nVmRSS:\t400000 kB\nRssFile:\t300000 kB"
    files = {"job/memory.max": 2 * GIB, "job/step/cgroup.procs": "7\n8", "7/status": status}
    container(tmp_path, monkeypatch, "0::/job/step", files)
    for _ in range(2):
        fused_loops.start_for_encoding(joined(50_000_000))
    assert started == ([Kernel("encode_update", "bfloat16")] if fits else [])


def test_without_numba_the_log_names_the_extra(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setitem(sys.modules, "numba", None)
    with caplog.at_level(logging.INFO):
        compiler.compile_in_background([KERNEL])
    assert "umbel[fast]" in caplog.text
    assert not compiler.compiled


@pytest.mark.frameworks
@pytest.mark.process
def test_a_numba_that_fails_or_is_switched_off_leaves_the_work_to_numpy(tmp_path: Path) -> None:
    code = "compile_kernels([KERNEL]); print(len(compiled))"
    (tmp_path / "numba.py").write_text("raise ImportError('needs another NumPy')")
    assert run_python(code, PYTHONPATH=str(tmp_path)).startswith("0\nNumba has failed with ImportError")
    assert run_python(code, NUMBA_DISABLE_JIT="1").startswith("0\nNumba has failed")


@pytest.mark.frameworks
@pytest.mark.process
def test_a_fork_waits_for_the_compiler_which_needs_no_cache(tmp_path: Path) -> None:
    code = "compile_in_background([KERNEL])\nif not os.fork(): os._exit(len(compiled))\nprint(os.wait()[1] >> 8)"
    assert run_python(code, HOME=str(tmp_path), NUMBA_CACHE_DIR=str(tmp_path)) == "1\n"
    assert not list(tmp_path.iterdir())


@pytest.mark.frameworks
@pytest.mark.process
def test_the_compiler_stays_out_of_a_users_debug_log() -> None:
    code = "import logging; logging.basicConfig(level='DEBUG'); compile_kernels([KERNEL]); print(len(compiled))"
    assert run_python(code) == "1\n"


@pytest.mark.frameworks
@pytest.mark.process
def test_a_process_ends_cleanly_while_it_compiles() -> None:
    assert run_python("compile_in_background([KERNEL])") == ""
