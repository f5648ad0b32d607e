"""Scripts of local runs and simulations are forks, and find in them what they find in a new interpreter."""

import json
import os
import signal
import socket
import subprocess
import sys
import textwrap
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psutil
import pytest

import umbel
from umbel.common.processes import forks, spawn

from .study import Study

pytestmark = [pytest.mark.process, pytest.mark.skipif(sys.platform != "linux", reason="only Linux forks")]

# Prints what it finds as the last line of a file beside its data. The file is never closed, so that only a regular exit
# writes it.
OBSERVER = """
import atexit, json, os, pathlib, random, signal, sys, threading
import numpy as np
from umbel import script
{first}
found = dict(
    argv=sys.argv,
    path=sys.path,
    environment={{name: value for name, value in os.environ.items() if name not in ("PWD", "UMBEL_FORK")}},
    directory=os.path.basename(os.getcwd()),
    main=[__name__, __file__, sys.modules["__main__"].__dict__ is globals()],
    threads=[threading.active_count(), len(os.listdir("/proc/self/task"))],
    descriptors=len(os.listdir("/proc/self/fd")),
    handlers=[str(signal.getsignal(number)).partition(" at 0x")[0] for number in sorted(signal.valid_signals())],
    streams=[(repr(it), it.line_buffering, it.write_through) for it in (sys.stdin, sys.stdout, sys.stderr)],
    hash=hash("patient"),
    draws=[random.random(), np.random.rand()],
    debugger=sys.breakpointhook.__qualname__,
    forked="umbel.runner.forking" in pathlib.Path(f"/proc/{{os.getppid()}}/cmdline").read_text(),
    more=globals().get("more"),
)
model = dict(w=np.zeros(2))
for epoch in script.rounds(range(1), model, examples=20):
    file = open(pathlib.Path(sys.argv[1], "found.json"), "w")
    atexit.register(json.dump, found, file)
    model["w"] += [random.random(), np.random.rand()]
"""


def observe(study: Study, command: str, first: str = "", script: str = "observer.py") -> dict[str, Any]:
    """Returns what the first silo's script has found, and the job's model."""
    (study.folder / script).write_text(OBSERVER.format(first=textwrap.dedent(first)))
    model = getattr(study, command)(script, "{data}", seed=3).model["w"].tolist()
    return {**json.loads((study.data["silo-1"] / "found.json").read_text()), "model": model}


@pytest.mark.parametrize("command", ["run", "simulate"])
def test_a_forked_script_is_like_a_new_python(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str) -> None:
    study = Study(tmp_path, [1])
    forked = observe(study, command)
    monkeypatch.setenv("UMBEL_FORK", "0")
    plain = observe(study, command)
    assert (forked.pop("forked"), plain.pop("forked")) == (True, False)
    assert forked == plain


@pytest.mark.parametrize(("visible", "is_forked"), [("0", False), ("", True)])
def test_a_script_with_a_gpu_is_not_forked(tmp_path: Path, monkeypatch, visible: str, is_forked: bool) -> None:
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", visible)
    assert observe(Study(tmp_path, [1]), "simulate")["forked"] == is_forked


def test_a_module_beside_the_script_is_not_hidden_by_one_that_the_fork_server_has(tmp_path: Path) -> None:
    study = Study(tmp_path, [1])
    (study.folder / "code").mkdir()
    (study.folder / "code/runpy.py").touch()
    assert not observe(study, "simulate", script="code/observer.py")["forked"]


def test_a_library_finds_an_optional_module_in_the_jobs_folder(tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "site").mkdir()
    (tmp_path / "site/sklearn.py").write_text("import importlib.util; fast = bool(importlib.util.find_spec('speedup'))")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site"), prepend=os.pathsep)
    study = Study(tmp_path, [1])
    (study.folder / "code").mkdir()
    (study.folder / "code/speedup.py").touch()
    assert observe(study, "simulate", "import sklearn; more = sklearn.fast", "code/observer.py")["more"] is True


def test_a_simulation_runs_no_module_of_the_working_directory(tmp_path: Path, monkeypatch) -> None:
    study = Study(tmp_path, [1])
    (study.folder / "observer.py").write_text(OBSERVER.format(first=""))
    (tmp_path / "signal.py").write_text("open('has-run', 'w')")
    monkeypatch.chdir(tmp_path)
    umbel.simulate(study.manifest("observer.py", "{data}"), data={"silo-1": str(study.data["silo-1"])}, out="run")
    assert not (tmp_path / "has-run").exists()
    assert json.loads((study.data["silo-1"] / "found.json").read_text())["forked"]


@pytest.mark.parametrize(
    ("library", "is_forked"),
    [
        ("", True),
        ("import threading; threading.Thread(target=threading.Event().wait, daemon=True).start()", False),
        ("file = open(__file__)", False),
        ("import random; random.seed(1)", False),
        ("import numpy; numpy.random.rand()", False),
        ("import os, sys\nif 'forking' in sys.argv[0]: os.abort()", False),
    ],
)
def test_a_library_that_is_unsafe_to_fork_costs_only_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, library: str, is_forked: bool
) -> None:
    """A few lines stand in for scikit-learn."""
    (tmp_path / "site").mkdir()
    (tmp_path / "site/sklearn.py").write_text(library)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site"), prepend=os.pathsep)
    found = observe(Study(tmp_path, [1]), "simulate", "more = 'sklearn' in sys.modules\nimport sklearn")
    assert (found["forked"], found["more"]) == (is_forked, is_forked)


@pytest.mark.parametrize(("first", "is_forked"), [("", True), ("random.seed(5)", False)])
def test_draws_of_a_shared_import_leave_the_script_the_same_numbers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, first: str, is_forked: bool
) -> None:
    (tmp_path / "site").mkdir()
    (tmp_path / "site/sklearn.py").write_text("import random; random.sample(range(600), 9)")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site"), prepend=os.pathsep)
    study = Study(tmp_path, [1])
    found = observe(study, "simulate", f"{first}\nimport sklearn")
    monkeypatch.setenv("UMBEL_FORK", "0")
    assert found["forked"] == is_forked
    assert found["draws"] == observe(study, "simulate", f"{first}\nimport sklearn")["draws"]


def test_simulations_in_threads_keep_their_own_fork_servers() -> None:
    """The second begins after the first, and ends after it."""
    first, second = socket.socketpair()
    other = forks.using(second)
    with first, second, ThreadPoolExecutor(1) as thread:
        with forks.using(first):
            thread.submit(other.__enter__).result()
            assert forks.for_user_code() is first
        assert thread.submit(forks.for_user_code).result() is second
        thread.submit(other.__exit__, None, None, None).result()
    assert forks.for_user_code() is None


WORKERS = """
import multiprocessing, os, sys
from concurrent.futures import ProcessPoolExecutor
import numpy as np
import sklearn
from umbel import script

class Batch:
    pass

class Log:
    def __init__(self):
        self.descriptor = os.open(f"{sys.argv[1]}/log", os.O_WRONLY | os.O_CREAT)

    def __del__(self, write=os.write):
        write(self.descriptor, b"ended")

if __name__ == "__main__":
    assert vars(sklearn.__main__) is globals()
    for epoch in script.rounds(range(1), dict(w=np.zeros(1)), examples=20):
        log = Log()
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
            assert type(pool.submit(Batch).result()) is Batch
"""


@pytest.mark.parametrize("switch", ["1", "0"])
def test_the_script_is_the_main_module_that_libraries_know(tmp_path: Path, monkeypatch, switch: str) -> None:
    """Its objects are still finalized at its exit, although the fork server has made that module."""
    (tmp_path / "site").mkdir()
    (tmp_path / "site/sklearn.py").write_text("import __main__, multiprocessing")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site"), prepend=os.pathsep)
    monkeypatch.setenv("UMBEL_FORK", switch)
    study = Study(tmp_path, [1])
    (study.folder / "workers.py").write_text(WORKERS)
    assert study.simulate("workers.py", "{data}").outcome == "Complete"
    assert (study.data["silo-1"] / "log").read_text() == "ended"


UNCLOSED = """
import sys
import numpy as np
from umbel import script

def note(epoch):  # refers to the globals, so only the garbage collector frees them
    log.write(f"epoch {epoch}")

for epoch in script.rounds(range(1), dict(w=np.zeros(1)), examples=20):
    log = open(f"{sys.argv[1]}/log", "w")
    note(epoch)
"""


@pytest.mark.essential
def test_a_file_that_the_script_leaves_open_is_written(tmp_path: Path) -> None:
    study = Study(tmp_path, [1])
    (study.folder / "unclosed.py").write_text(UNCLOSED)
    assert study.simulate("unclosed.py", "{data}").outcome == "Complete"
    assert (study.data["silo-1"] / "log").read_text() == "epoch 0"


@pytest.mark.essential
def test_a_file_that_a_failing_script_leaves_open_is_written(tmp_path: Path) -> None:
    study = Study(tmp_path, [1])
    (study.folder / "unclosed.py").write_text(f"{UNCLOSED}    assert 'data-1' not in sys.argv[1]\n")
    assert study.simulate("unclosed.py", "{data}").outcome == "Failed"
    assert (study.data["silo-1"] / "log").read_text() == "epoch 0"


INTERRUPTED = """
import pathlib, signal, sys
import numpy as np
from umbel import script

for epoch in script.rounds(range(1), dict(w=np.zeros(1)), examples=20):
    log = open(f"{sys.argv[1]}/log", "w")
    log.write("epoch 0")
    pathlib.Path(sys.argv[2]).write_text("reached")
    signal.pause()
"""


@pytest.mark.parametrize("how", [pytest.param("simulate", marks=pytest.mark.essential), "run"])
def test_a_file_that_the_script_has_open_at_ctrl_c_is_written(tmp_path: Path, how: str) -> None:
    study = Study(tmp_path, [1])
    (study.folder / "interrupted.py").write_text(INTERRUPTED)
    os.mkfifo(pipe := tmp_path / "reached")
    job = study.manifest("interrupted.py", "{data}", str(pipe), evaluation={"everyRounds": 0})
    command = [sys.executable, "-m", "umbel", how, job, "--data", f"silo-1={study.data['silo-1']}"]
    with subprocess.Popen(["env", "--default-signal=INT", *command], cwd=tmp_path, process_group=0) as process:
        assert pipe.read_text() == "reached"
        os.killpg(process.pid, signal.SIGINT)
    assert (study.data["silo-1"] / "log").read_text() == "epoch 0"


@pytest.mark.essential
@pytest.mark.parametrize("blocks", [False, True])
async def test_a_fork_server_that_does_not_answer_is_done_without(monkeypatch, blocks: bool) -> None:
    monkeypatch.setattr(spawn, "FORK_SECONDS", 0.01)
    command = spawn.Command("this", [], dict(os.environ))
    server, silent = socket.socketpair(type=socket.SOCK_DGRAM)
    with server, silent:
        if blocks:
            assert spawn.spawn_blocking(command, server).wait() == 0
        else:
            assert await (await spawn.spawn(command, server)).wait() == 0


STEPPING = """
import numpy as np
from umbel import script
from amount import STEP

model = dict(w=np.zeros(1))
for epoch in script.rounds(range(1), model, examples=20):
    model["w"] += STEP
"""


@pytest.mark.essential
def test_an_edit_of_the_same_size_and_second_takes_effect(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    study = Study(tmp_path, [1])
    (study.folder / "stepping.py").write_text(STEPPING)
    second = time.time() + 3600  # however slow the test is, no bytecode is written after this second
    for step in (1, 2):
        (study.folder / "amount.py").write_text(f"STEP = {step}")
        os.utime(study.folder / "amount.py", (second, second))
        assert study.simulate("stepping.py", "{data}").model["w"].tolist() == [step]


HELD = """
import os, pathlib, signal, subprocess, sys
import numpy as np
from umbel import script

for epoch in script.rounds(range(1), dict(w=np.zeros(1)), examples=20):
    worker = subprocess.Popen(["sleep", "600"], start_new_session=True)
    pathlib.Path(sys.argv[2]).write_text(f"{os.getppid()} {os.getpid()} {worker.pid}")
    signal.pause()
"""


def test_no_process_outlives_a_killed_simulation(tmp_path: Path) -> None:
    study = Study(tmp_path, [1])
    (study.folder / "held.py").write_text(HELD)
    os.mkfifo(pipe := tmp_path / "pids")
    job = study.manifest("held.py", "{data}", str(pipe))
    command = [sys.executable, "-m", "umbel", "simulate", job, "--data", f"silo-1={study.data['silo-1']}"]
    with psutil.Popen(command, cwd=tmp_path, stdout=subprocess.DEVNULL) as simulation:
        pids = {int(word) for word in pipe.read_text().split()}
        family = simulation.children(recursive=True)
        simulation.kill()
    assert pids < {process.pid for process in family}  # the keeper, the script and its worker, and the fork server
    _, left = psutil.wait_procs(family, timeout=60)
    assert [process for process in left if process.status() != psutil.STATUS_ZOMBIE] == []


LIBRARIES = """
early = sorted({"torch", "transformers.trainer", "lightning", "pandas"} & sys.modules.keys())
import gc, zlib
atexit.register(lambda: file.flush())  # the file ends up in a cycle, whose collection would not flush it
import pandas, scipy.stats, sklearn.ensemble
from transformers import Trainer
import lightning, peft, pytorch_lightning, torch

def state(it):
    if type(it) is random.Random:
        return it.getstate()
    if type(it) is np.random.RandomState:
        return it.get_state()[1].tolist()
    if type(it) is np.random.Generator:
        return it.bit_generator.state
    if type(it) is torch.Generator:
        return it.get_state().tolist()

import sympy, tempfile
from sklearn.ensemble._hist_gradient_boosting.grower import TreeGrower
harmless = (
    random.random.__self__, np.random.rand.__self__, torch.default_generator,  # seeded alike in every silo
    # Each of these is replaced at its first use in another process.
    *(vars(it).get('_rng') for it in gc.get_objects() if type(it) is tempfile._RandomNameSequence),
    sympy.Dummy._prng,  # used only during the import
    *TreeGrower.__init__.__defaults__,  # every estimator passes a generator of its own
)
everything = {id(it): it for holder in gc.get_objects() for it in gc.get_referents(holder)}
everything |= {id(it): it for module in list(sys.modules.values()) for it in getattr(module, "__dict__", {}).values()}
states = [state(it) for it in everything.values() if not any(it is known for known in harmless)]
more = dict(early=early, draw=torch.rand(1).item(), states=[zlib.crc32(repr(it).encode()) for it in states if it])
"""


@pytest.mark.frameworks
def test_silos_share_the_libraries_and_none_of_their_generators(tmp_path: Path, monkeypatch) -> None:
    """A generator may be the same in two forks only if it is so in a new interpreter too, since its seed is fixed."""
    assert all(package in LIBRARIES for package in forks.SHARED)
    study = Study(tmp_path, [1, 2])
    forked = observe(study, "simulate", "import gc; gc.unfreeze()" + LIBRARIES)
    other = json.loads((study.data["silo-2"] / "found.json").read_text())
    assert forked["more"]["early"] == ["lightning", "pandas", "torch", "transformers.trainer"]
    monkeypatch.setenv("UMBEL_FORK", "0")
    plain = observe(Study(tmp_path / "plain", [1]), "simulate", LIBRARIES)
    assert forked["more"]["states"]
    assert set(forked["more"]["states"]) & set(other["more"]["states"]) <= set(plain["more"]["states"])
    assert (forked["draws"], forked["more"]["draw"]) == (plain["draws"], plain["more"]["draw"])
