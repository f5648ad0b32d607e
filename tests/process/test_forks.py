"""The processes of `umbel run` are forks, and the user's code finds in them what it finds in a new Python."""

import json
import signal
from pathlib import Path
from typing import Any

import psutil
import pytest
from safetensors.numpy import load_file

from .harness import Run, manifest, wait_for

pytestmark = pytest.mark.process

SILOS = ("silo-1", "silo-2", "silo-3")
ONE_ROUND = {
    "silos": SILOS[:2],  # without forks, each silo pays for its own import of torch
    "privacy": {"minCohort": 2, "allowSmallCohort": True},
    "rounds": {"total": 1, "timeoutSeconds": 120},
    "evaluation": {"everyRounds": 0},
    "metrics": [],
}

# Writes down what it finds, when its process ends. The file is never closed, so only a regular exit flushes it.
OBSERVER = """
import atexit, os, signal, sys, threading
found = {
    "modules": sorted(set(sys.modules) & {"grpc", "click", "pydantic", "torch"}),
    "environment": {name: value for name, value in os.environ.items() if name not in ("PWD", "UMBEL_FORK")},
    "descriptors": len(os.listdir("/proc/self/fd")),
    "path": list(sys.path),
    "argv": list(sys.argv),
    "handlers": [str(signal.getsignal(number)) for number in sorted(signal.valid_signals())],
    "threads": threading.active_count(),
    "stdin": sys.stdin.read(),
    "streams": [(repr(it), it.line_buffering, it.write_through) for it in (sys.stdin, sys.stdout, sys.stderr)],
}
sys.stderr.reconfigure(encoding="utf-8")  # which seeks, if the stream believes that it can
import json, pathlib
import numpy as np
import umbel

class App(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(4, np.float32)}

    def num_examples(self, ctx):
        return 100

    def fit(self, parameters, ctx):
        global file
        file = open(pathlib.Path(__file__).with_name(f"{ctx.silo}.json"), "w")
        parent = pathlib.Path(f"/proc/{os.getppid()}/cmdline").read_text()
        found.update(directory=os.getcwd(), forked="umbel.runner.forking" in parent)
        atexit.register(json.dump, found, file)
        print("printed by", ctx.silo)
        return umbel.Update({"w": np.random.rand(4).astype(np.float32)})

app = App()
"""


def observed(run: Run, name: str, code: str) -> tuple[dict[str, Any], bytes]:
    """Runs one round, and moves the run's directory to ``name``. Returns what silo-1 has found, and the model."""
    (run.job.parent / "observer.py").write_text(code)
    run.start(manifest(app={"client": "observer:app"}, **ONE_ROUND)).complete()
    assert "printed by silo-1" in run.client_log("silo-1")
    assert not run.processes.family()
    found = json.loads((run.job.parent / "silo-1.json").read_text())
    return found, (run.path.rename(run.path.with_name(name)) / "model.safetensors").read_bytes()


def test_a_fork_is_like_a_new_python(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    forked, model = observed(run, "forked", OBSERVER)
    monkeypatch.setenv("UMBEL_FORK", "0")
    plain, plain_model = observed(run, "plain", OBSERVER)
    assert (forked.pop("forked"), plain.pop("forked")) == (True, False)
    assert forked == plain
    assert model == plain_model


def test_a_module_of_the_users_is_not_hidden_by_one_that_the_fork_server_has(run: Run) -> None:
    (run.job.parent / "runpy.py").touch()
    assert not observed(run, "done", OBSERVER)[0]["forked"]


def test_a_wrong_switch_is_refused_before_anything_is_written(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("UMBEL_FORK", "no")
    assert run.start(manifest()).wait() == 2
    assert "UMBEL_FORK is 'no'; set it to 0" in run.said()
    assert not run.path.exists()


def test_a_run_outlives_its_fork_servers_and_a_keeper(run: Run) -> None:
    """The client of the killed keeper dies with it, and is started again as a new Python."""
    run.control.order("fit.2", "hold")
    run.start(manifest(), launcher={"UMBEL_TEST_PAUSE": "0.2"})
    run.control.await_all(SILOS, "fit", 2)
    assert run.process is not None
    run.processes.family()  # so that the keepers are known once they have lost their parents
    servers = [it for it in psutil.Process(run.process.pid).children() if "umbel.runner.forking" in it.cmdline()]
    assert len(servers) == 3
    first = run.client("silo-1")
    keeper = first.parent()
    assert keeper is not None
    for process in (*servers, keeper):
        process.send_signal(signal.SIGKILL)
    wait_for(lambda: run.control.at("silo-1", "fit", 2) != first.pid, "silo-1 to train again")
    run.control.end("fit.2")
    run.complete()
    assert [record["full"] for record in run.history()] == [3, 3, 3]
    assert run.said().count("restarting it in") == 1
    wait_for(lambda: not run.processes.family(), "everybody to be gone")


def test_keepers_outlast_the_signals_that_a_scheduler_sends_to_all_processes(run: Run) -> None:
    run.control.order("fit.2", "hold")
    run.start(manifest())
    run.control.await_all(SILOS, "fit", 2)
    keeper = run.client("silo-1").parent()
    assert keeper is not None
    for number in (signal.SIGTERM, signal.SIGUSR1, signal.SIGHUP):
        keeper.send_signal(number)
    run.control.end("fit.2")
    run.complete()
    assert "restarting it in" not in run.said()


LEAVING = """
import os, pathlib, subprocess
from controlled import Controlled

class Leaving(Controlled):
    def fit(self, parameters, ctx):
        if ctx.silo == "silo-1" and ctx.round == 1:
            worker = subprocess.Popen(["sleep", "600"], start_new_session=True)
            pathlib.Path(__file__).with_name("worker").write_text(str(worker.pid))
            os._exit(3)
        return super().fit(parameters, ctx)

app = Leaving()
"""


def test_the_exit_code_of_a_fork_is_told_and_its_workers_are_ended(run: Run, tmp_path: Path) -> None:
    (tmp_path / "leaving.py").write_text(LEAVING)
    job = manifest((*SILOS, "silo-4"), app={"client": "leaving:app", "config": {"size": 8}}, rounds={"total": 2})
    run.start(job).complete()
    assert "the process of the client's code ended with exit status 3" in run.client_log("silo-1")
    assert not psutil.pid_exists(int((tmp_path / "worker").read_text()))


TORCH = """
import json, os, pathlib, random, sys, tempfile
found = {"shared": [name for name in ("torch", "torch._dynamo") if name in sys.modules]}
import torch
import umbel

found["cuda"] = torch.cuda.is_initialized()
offset = torch.rand(1) + random.random()

def train(model, batches, ctx):
    before, os.environ["TMPDIR"] = os.environ.get("TMPDIR", "/tmp"), str(ctx.state_dir)
    found["own temporary folder"] = os.path.samefile(tempfile.gettempdir(), ctx.state_dir)
    os.environ["TMPDIR"], tempfile.tempdir = before, None  # the sockets of workers need a short path
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for x in batches:
        (model(x) + offset + torch.rand(1) + random.random()).square().mean().backward()
        optimizer.step()
    print("printed by", ctx.silo)
    import multiprocessing, sympy.core.random
    found["unseeded"] = [sympy.core.random.random(), multiprocessing.current_process().authkey.hex()]
    pathlib.Path(__file__).with_name(f"{ctx.silo}.json").write_text(json.dumps(found))

def examples(ctx):
    return torch.utils.data.DataLoader(torch.ones(100, 2), 50, shuffle=True, num_workers=1), None

app = umbel.torch.federate(lambda: torch.nn.Linear(2, 1), train, lambda model, batches: {}, examples)
"""


@pytest.mark.frameworks
def test_silos_share_the_import_of_torch_and_train_the_same_model(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    forked, model = observed(run, "forked", TORCH)
    assert (forked["shared"], forked["cuda"]) == (["torch", "torch._dynamo"], False)
    assert forked["own temporary folder"]
    other = json.loads((run.job.parent / "silo-2.json").read_text())
    assert not set(forked["unseeded"]) & set(other["unseeded"])
    monkeypatch.setenv("UMBEL_FORK", "0")
    assert observed(run, "plain", TORCH)[1] == model


OWN_STATISTICS = """
import pathlib, sys
sys.path.insert(0, str(pathlib.Path(__file__).with_name("lib")))
import statistics
import torch
import numpy as np
import umbel

class App(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1, np.float32)}

    def num_examples(self, ctx):
        return 100

    def fit(self, parameters, ctx):
        return umbel.Update({"w": parameters["w"] + statistics.median([1.0, 3.0])})

app = App()
"""


@pytest.mark.frameworks
def test_a_shared_torch_hides_no_module_in_a_folder_that_the_user_has_added(run: Run) -> None:
    """torch imports the standard library's `statistics`, whose median would be 2."""
    (run.job.parent / "lib").mkdir()
    (run.job.parent / "lib/statistics.py").write_text("median = min\n")
    (run.job.parent / "own.py").write_text(OWN_STATISTICS)
    run.start(manifest(app={"client": "own:app"}, **ONE_ROUND)).complete()
    assert load_file(run.path / "model.safetensors")["w"].tolist() == [1.0]
