"""`umbel agent try` as a plain process. Containers, Slurm and pods have their trials beside their other tests."""

import json
import shutil
import signal
import subprocess
from pathlib import Path

import numpy as np
import pytest
import yaml
from agent.silos_with_agents import UMBEL, until
from agent.trying_silo import BODY_AND_HEAD, SILO, Object, Silo
from e2e import datasets
from e2e.backend import CODE
from e2e.table import SILOS
from needs import linux_only
from safetensors.numpy import save_file

from umbel.client.reporting import own_metrics
from umbel.common.contracts.trial_messages import TrialRequest
from umbel.runner.trial import plan_alone
from umbel.simulation.client_store import ClientStore
from umbel_operator.agent.storage import directory
from umbel_operator.agent.values.client_records import ClientStart
from umbel_operator.agent.values.federatedclient import ServerAddress

pytestmark = [pytest.mark.process, linux_only]


@pytest.fixture
def silo(tmp_path: Path) -> Silo:
    return Silo(tmp_path)


@pytest.mark.parametrize("code", ["client", "script"])
def test_a_short_trial_leaves_only_an_audit_entry(silo: Silo, code: str) -> None:
    output = silo.ask("try", silo.write(code, privacy={"secureAggregation": "Everyone"}), "--yes").splitlines()
    assert output[0] == "32 examples"
    assert output[-2].startswith("round 1   loss ")
    assert output[-1] == "passed: the job's code runs on south"
    assert sorted(path.name for path in silo.state.iterdir()) == ["audit", "trials"]
    assert not silo.leftovers()
    entry = silo.ask("audit").splitlines()[1]
    assert "tried  default/study  started a few steps, alone, by " in entry


@pytest.mark.parametrize("code", ["client", "script"])
def test_the_whole_training_equals_the_local_baseline(silo: Silo, code: str, tmp_path: Path) -> None:
    """A comparison publishes the mean over its silos, so all of them get this silo's rows."""
    manifest = silo.write(code, "config", evaluation={})
    silo.ask("try", manifest, "--train", "--yes")

    job = shutil.copytree(CODE, tmp_path / "author")
    same = yaml.safe_load(manifest.read_text())
    for each in same["spec"]["silos"]:
        each["config"] = {"rate": 0.3}
    (job / "job.yaml").write_text(yaml.safe_dump(same))
    (job / "simulation.yaml").write_text(yaml.safe_dump({"data": dict.fromkeys(SILOS, str(silo.data))}))
    compare = [UMBEL, "compare", job / "job.yaml", "--baselines=local", "--seeds=1", f"--out={tmp_path}/compared"]
    subprocess.run(compare, check=True, cwd=job)
    (history,) = (tmp_path / "compared").glob("study-local/*/server/state/history.jsonl")
    records = map(json.loads, history.read_text().splitlines())
    assert silo.alone() == {str(record["round"]): record["evaluate"] for record in records}
    assert list(silo.alone()) == ["1", "2", "3"]


@pytest.mark.parametrize("code", ["client", "script"])
def test_it_starts_from_the_file_in_the_jobs_folder_and_from_its_private_parameters(silo: Silo, code: str) -> None:
    folder = silo.folder / "code"
    folder.mkdir()
    (folder / "counting.py").write_text(BODY_AND_HEAD[code])
    save_file({"body": np.full(1, 10, np.float32)}, folder / "start.safetensors")
    silo.site["process"]["appPath"] = [str(folder)]
    app = {"client": "counting:app"} if code == "client" else {"script": "counting.py"}
    model = {"localParameters": ["head"], "initial": {"from": "Checkpoint", "uri": "start.safetensors"}}
    silo.ask("try", silo.write(code, app=app, model=model, evaluation={}), "--train", "--yes")
    assert silo.alone() == {"1": {"loss": 112}, "2": {"loss": 114}, "3": {"loss": 116}}


def test_a_large_model_is_not_held_to_the_limit_of_a_simulation(silo: Silo) -> None:
    plan = plan_alone(TrialRequest(yaml.safe_load(silo.write().read_text()), SILO, True, str(silo.data)), {})
    model = np.broadcast_to(np.uint8(0), 30 * 10**9)  # takes no memory
    (state,) = ClientStore(plan, {"model": model}, silo.folder).of([SILO])
    assert state["model"] is model


def test_metrics_gains_a_column(silo: Silo) -> None:
    state = silo.add_client() / "state"
    for number in (1, 3):
        own_metrics.note(state, "uid", own_metrics.OwnEvaluation(number, 32, {"loss": 0.5}))
    assert silo.ask("metrics", "study").split()[:4] == ["round", "examples", "loss", "1"]
    silo.ask("try", silo.write(), "--train", "--yes")
    alone = {number: f"{metrics['loss']:.4g}" for number, metrics in silo.alone().items()}
    assert [line.split() for line in silo.ask("metrics", "study").splitlines()] == [
        ["round", "examples", "loss", "alone"],
        ["1", "32", "0.5", alone["1"]],
        ["3", "32", "0.5", alone["3"]],
    ]


def test_a_small_silo_trains_alone_and_sees_its_metrics_before_any_job(silo: Silo) -> None:
    (silo.folder / "counting.py").write_text(BODY_AND_HEAD["client"])
    silo.site["process"]["appPath"] = [str(silo.folder)]
    assert "specify the agent's --state-dir" in silo.ask("metrics", "study", fails=True)
    manifest = silo.write(app={"client": "counting:app"}, privacy={"minExamples": 21})
    assert "20 examples\nnotice: that is fewer than minExamples (21)" in silo.ask("try", manifest, "--train", "--yes")
    expected = ["round", "loss", "alone", "0", "100", "1", "102", "2", "104", "3", "106"]
    assert silo.ask("metrics", "study").split() == expected
    silo.add_client()
    assert silo.ask("metrics", "study").split() == expected
    assert "no state of this job" in silo.ask("metrics", "study", "--uid=other", fails=True)


def test_a_failure_on_the_sample_is_the_authors(silo: Silo) -> None:
    (silo.folder / "counting.py").write_text(BODY_AND_HEAD["script"])
    silo.site["process"]["appPath"] = [str(silo.folder)]
    manifest = silo.write("script", app={"script": "counting.py", "args": ["{data}"], "sample": "lost.csv"})
    assert "own lost.csv; an error there is the author's" in silo.ask("try", manifest, "--yes", fails=True)


def test_a_killed_script_keeps_its_last_line_and_is_not_blamed_on_the_sample(silo: Silo) -> None:
    """The script kills itself as the kernel does at a container's memory limit."""
    killed = 'import os, sys\nif "sample" not in sys.argv[1]:\n    print("loading")\n    os.kill(os.getpid(), 9)\n'
    (silo.folder / "counting.py").write_text(killed + BODY_AND_HEAD["script"])
    (silo.folder / "sample.csv").touch()
    silo.site["process"]["appPath"] = [str(silo.folder)]
    manifest = silo.write("script", app={"script": "counting.py", "args": ["{data}"], "sample": "sample.csv"})
    done = subprocess.run([UMBEL, "agent", "try", manifest, "--yes", *silo.options()], capture_output=True, text=True)
    assert "loading\n" in done.stdout
    assert "counting.py was killed by SIGKILL" in done.stdout
    assert done.stderr == "failed: the trial was killed, perhaps for lack of memory; Umbel has set no limit\n"


def test_a_list_of_jobs_gets_one_error(silo: Silo) -> None:
    manifest = silo.folder / "all.yaml"
    manifest.write_text("{apiVersion: v1, kind: List, items: []}")
    (line,) = silo.ask("try", manifest, fails=True).splitlines()
    assert "kind: is List; provide a single job" in line


def test_a_silo_prepares_from_its_own_rows_and_says_so(silo: Silo) -> None:
    output = silo.ask("try", silo.write("script", "study"), "--yes")
    assert "spec.prepare: this silo prepares from its own rows" in output


@pytest.mark.parametrize("code", ["client", "script"])
def test_a_failure_shows_its_traceback_and_leaves_nothing(silo: Silo, code: str) -> None:
    datasets.spoil(silo.data, code)
    command = [UMBEL, "agent", "try", silo.write(code), "--train", "--yes", *silo.options()]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 1
    assert 'raise KeyError("stage")' in done.stdout
    assert "umbel: the job's code failed" in done.stdout
    assert "It can contain your data" in done.stderr
    assert not silo.leftovers()
    assert not (silo.state / "alone").exists()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_trial_leaves_nothing(silo: Silo, number: signal.Signals) -> None:
    with datasets.gate(silo.data / "round-1") as is_reached, silo.start_trial() as trial:
        until(is_reached, "the training")
        assert directory.StateDirectory(silo.state).running_trials()
        trial.send_signal(number)
        assert trial.wait() == 130
    assert not silo.leftovers()
    assert not [link for link in Path("/proc").glob("[0-9]*/cwd") if _leads_into(link, silo.state)]


def _leads_into(link: Path, folder: Path) -> bool:
    try:
        return link.readlink().is_relative_to(folder)
    except OSError:
        return False


def test_a_trial_waits_for_its_turn(silo: Silo) -> None:
    silo.site["policy"]["maxClients"] = 1
    start = silo.add_client() / directory.ATTEMPT
    start.write_text(ClientStart("token", 1, 0.0, ServerAddress("grpcs://127.0.0.1:1", "study"), "").text())
    with silo.start_trial() as trial:
        assert trial.stdout is not None
        assert trial.stdout.readline() == "waiting for its turn, since policy.maxClients is 1\n"
        start.unlink()
        assert trial.stdout.read().endswith("passed: the job's code runs on south\n")


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ({"continueFrom": "first"}, "spec.continueFrom: a trial cannot read another job's state"),
        (
            {"silos": [{"name": name, "dataset": name} for name in "abc"]},
            "spec.silos does not include this silo, south",
        ),
        (
            {"app": {"client": "a:b", "image": f"other@sha256:{'0' * 64}"}},
            "the silo's policy does not allow this image",
        ),
        (
            {"silos": [{"name": name, "dataset": "other"} for name in SILOS]},
            "add datasets.other to the site file); it has south;",
        ),
        ({}, "This trial is not confined"),
    ],
)
def test_refusals(silo: Silo, spec: Object, message: str) -> None:
    assert message in silo.ask("try", silo.write(**spec), fails=True)
    assert not silo.state.exists()


def test_a_program_is_refused(silo: Silo) -> None:
    manifest = silo.write("analysis", analysis=None, app={"client": "ages:app", "program": "ages:program"})
    assert "has a custom program" in silo.ask("try", manifest, fails=True)
