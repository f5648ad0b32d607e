"""`umbel run --remote` and `umbel join`. The two machines are network namespaces with a link between them."""

import contextlib
import json
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from commands import umbel
from manifests import job_manifest, silo_entries
from safetensors.numpy import load_file
from umbel_cluster.ports import free_port

pytestmark = pytest.mark.process

PATIENCE = 300.0
ADDRESS = "10.9.0.1:8443"
GATE = """\
    while epoch == 2 and os.path.exists({gate!r}):
        time.sleep(0.05)
    order ="""


class Machine:
    """A folder, and the words that run a command in the machine's namespace."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        folder.mkdir()
        self.folder = folder
        self.inside: list[str] = []
        self._stack = stack

    def isolate(self) -> int:
        """Returns the process that holds the namespace, until its input is closed."""
        command = ["unshare", "--net", "sh", "-c", "ip link set lo up && echo up && exec cat"]
        holder = self._stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert holder.stdout.readline() == b"up\n"
        self.inside = ["nsenter", f"--target={holder.pid}", "--net"]
        return holder.pid

    def shell(self, command: str) -> str:
        return subprocess.check_output([*self.inside, "sh", "-ec", command], text=True)

    def start(self, line: str) -> subprocess.Popen[bytes]:
        with (self.folder / "said").open("wb") as log:
            command = [*self.inside, sys.executable, "-m", "umbel", *line.split()]
            process = subprocess.Popen(command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        self.process = process
        return process

    @property
    def said(self) -> str:
        return (self.folder / "said").read_text()

    def until_said(self, text: str) -> None:
        end = time.monotonic() + PATIENCE
        while text not in self.said:
            assert time.monotonic() < end, self.said
            assert self.process.poll() is None, self.said
            time.sleep(0.05)

    def ends_with(self, code: int) -> None:
        assert self.process.wait(PATIENCE) == code, self.said

    def stop(self) -> None:
        self.process.terminate()
        self.ends_with(130)


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str], Machine]]:
    monkeypatch.setenv("no_proxy", "*")
    with contextlib.ExitStack() as stack:
        yield lambda name: Machine(tmp_path / name, stack)


def append(file: Path, text: str) -> None:
    file.write_text(file.read_text() + text)


def weights(folder: Path) -> dict[str, bytes]:
    return {name: array.tobytes() for name, array in load_file(folder / "model.safetensors").items()}


@pytest.mark.system
def test_two_machines_with_masks_and_restarts_give_the_simulations_model(machine, tmp_path: Path) -> None:
    first = machine("first")
    second = machine("second")
    first.isolate()
    first.shell(f"ip link add eth0 type veth peer name eth0 netns {second.isolate()}")
    for number, each in enumerate((first, second), 1):
        each.shell(f"ip addr add 10.9.0.{number}/24 dev eth0; ip link set eth0 up")
    job = first.folder / "job"
    gate = tmp_path / "gate"
    umbel("new", job)
    append(job / "job.yaml", "  seed: 0\n  privacy: {secureAggregation: Everyone}\n")
    code = (job / "train.py").read_text().replace("    order =", GATE.format(gate=str(gate)))
    (job / "train.py").write_text(f"import os, time\n{code}")
    umbel("simulate", job, "--rounds=4", "--out", tmp_path / "expected")
    shutil.move(job / "data/examples-3.csv", second.folder / "own.csv")
    shutil.copytree(job, second.folder / "job", ignore=shutil.ignore_patterns("data"))
    gate.touch()

    first.start(f"run job --rounds 4 --out run --remote silo-3 --listen {ADDRESS}")
    first.until_said(f"waiting for silo-3 to connect to {ADDRESS}")
    listening = [line.split()[3] for line in first.shell("ss -Hltn").splitlines()]
    (public,) = [address for address in listening if "127.0.0.1" not in address]
    assert public.endswith(":8443")
    shutil.copy(first.folder / "run/silo-3.bundle", second.folder)
    join = "join silo-3.bundle job --data own.csv"
    second.start(join)
    first.until_said("round 2/4")

    first.stop()
    second.stop()
    second.start(join)
    second.until_said("reconnecting")
    pid = second.process.pid
    second.shell(f"kill -9 $(cat /proc/{pid}/task/*/children)")
    second.until_said("restarting it in")
    gate.unlink()
    first.start("run --resume run")
    first.ends_with(0)
    second.ends_with(0)

    (own,) = (second.folder / "job/runs").iterdir()
    assert weights(first.folder / "run") == weights(own / "state") == weights(tmp_path / "expected")
    assert "epoch 4:" in second.said
    (last_round,) = [line for line in second.said.splitlines() if line.startswith("round 4/4")]
    (at_the_run,) = [line for line in first.said.splitlines() if line.startswith("round 4/4")]
    assert "loss" in last_round
    assert set(last_round.split("   ")) <= set(at_the_run.split("   "))
    assert "UNAVAILABLE" not in second.said
    assert "UNAVAILABLE" in (own / "client.log").read_text()
    assert "Every silo took part in every round" in (first.folder / "run/report.html").read_text()


@pytest.mark.parametrize("transport", ["grpc", "http"])
def test_a_machine_that_does_not_fit_gets_one_message(machine, tmp_path: Path, transport: str) -> None:
    first = machine("first")
    job = first.folder / "job"
    umbel("new", job)
    append(job / "job.yaml", f"  server: {{transports: [{transport}]}}\n")
    copy = shutil.copytree(job, tmp_path / "copy")
    first.start(f"run job --out run --remote silo-1 --remote silo-2 --remote silo-3 --listen 127.0.0.1:{free_port()}")
    first.until_said("waiting for silo-1, silo-2, silo-3")
    bundle = Path(shutil.copy(first.folder / "run/silo-3.bundle", tmp_path))
    content = json.loads(bundle.read_text())
    assert bundle.stat().st_mode & 0o777 == 0o600
    assert content.keys() == {"address", "terms", "key", "certificate", "authority"}
    assert bundle.read_text().count("BEGIN PRIVATE KEY") == 1

    def refusal(file: Path, folder: Path) -> str:
        (line,) = umbel("join", file, folder, "--data", copy / "sample.csv", fails=True).splitlines()
        return line

    first.stop()
    assert "cannot reach 127.0.0.1:" in refusal(bundle, copy)
    assert "--data is required" in umbel("join", bundle, copy, fails=True)
    assert "is not a run bundle" in refusal(job / "job.yaml", copy)
    assert "train.py is missing" in refusal(bundle, tmp_path)
    content["terms"]["version"] = "9.0"
    (tmp_path / "newer").write_text(json.dumps(content))
    assert "the run uses Umbel 9.0" in refusal(tmp_path / "newer", copy)

    # An upgrade of both machines keeps the bundle.
    content["terms"]["version"] = "0.5.0"
    bundle.write_text(json.dumps(content))
    next(first.folder.glob("run/**/silo-3.terms.json")).write_text(json.dumps(content["terms"]))
    first.start("run --resume run")
    first.until_said("waiting for")
    first.stop()
    assert json.loads((first.folder / "run/silo-3.bundle").read_text())["authority"] == content["authority"]

    append(job / "train.py", "print('changed')\n")
    assert "train.py differs" in refusal(bundle, job)

    first.start("run --resume run")
    first.until_said("waiting for")
    assert "the earlier bundles no longer work" in first.said
    assert "the bundle does not belong to the run at" in refusal(bundle, copy)
    second = machine("second")
    second.start(f"join {first.folder}/run/silo-3.bundle {job} --data {copy}/data/examples-3.csv")
    second.until_said("silo-3 of the run at")
    second.process.kill()
    first.stop()


@pytest.mark.parametrize("consents", [False, True])
def test_a_remote_silo_gives_exact_results_only_if_its_table_allows_them(machine, consents: bool) -> None:
    first = machine("first")
    second = machine("second")
    analysis = {"results": "Exact", "columns": {"age": {}}, "steps": [{"describe": {}}]}
    manifest = job_manifest("study", {"analysis": analysis, "silos": silo_entries("abc", "{silo}")})
    (first.folder / "job.yaml").write_text(json.dumps(manifest))
    (first.folder / "table.yaml").write_text("allowExactResults: true")
    for each in (first, second):
        (each.folder / "rows.csv").write_text("\n".join(["age", *map(str, range(20, 61))]))
    options = "--data a=rows.csv --data b=rows.csv" + (" --table c=table.yaml" if consents else "")
    first.start(f"run job.yaml --out run {options} --remote c --listen 127.0.0.1:{free_port()}")
    first.until_said("waiting for c")
    second.start(f"join {first.folder}/run/c.bundle --data rows.csv")
    first.ends_with(0 if consents else 1)
    assert (first.folder / "run/result.json").exists() == consents
    assert consents or "allowExactResults" in first.said + second.said


@pytest.mark.parametrize("prepares", [False, True])
def test_a_wrong_file_can_be_replaced_unless_it_was_prepared(machine, prepares: bool) -> None:
    first = machine("first")
    second = machine("second")
    job = first.folder / "job"
    umbel("new", job, "--template=numpy")
    if prepares:
        append(job / "job.yaml", "  prepare: {scaling: true}\n")
    right = job / "data/examples-3.csv"
    (second.folder / "wrong.csv").write_text(right.read_text().replace("label", "outcome"))
    first.start(f"run job --rounds 1 --out run --remote silo-3 --listen 127.0.0.1:{free_port()}")
    first.until_said("waiting for silo-3")
    assert "your data is mixed" in first.said
    join = f"join {first.folder}/run/silo-3.bundle {job} --data"
    second.start(f"{join} wrong.csv")
    second.ends_with(2)
    if prepares:
        first.ends_with(1)
        assert "start a new run" in umbel("run", "--resume", first.folder / "run", fails=True)
        return
    first.until_said("silo-3 failed on its machine (ValueError in client.py")
    second.start(f"{join} {right}")
    first.ends_with(0)
    second.ends_with(0)
    assert "correct the code" not in first.said
    assert weights(first.folder / "run") == weights(next(job.glob("runs/*/state")))
