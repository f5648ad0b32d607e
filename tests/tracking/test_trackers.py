"""Jobs send their rounds to a real MLflow server on loopback, and to files that TensorBoard's own reader reads."""

import json
import os
import queue
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import fsspec
import pytest
from safetensors.numpy import load_file

import umbel
from umbel.common.contracts.final_results import write_results
from umbel.core.round_record import RoundRecord
from umbel.job import JobError
from umbel.server.tracking import follower, mlflow, tensorboard
from umbel.server.tracking.follower import Trackers

pytestmark = pytest.mark.frameworks  # MLflow and TensorBoard

CLIENT = """
import numpy as np
import umbel


class Adding(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1, np.float32)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        return umbel.Update({"w": parameters["w"] + ctx.config["step"]}, {"rare": 5} if ctx.silo == "silo-1" else {})

    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(20, {"loss": 10 - parameters["w"][0]})


app = Adding()
"""
LOSSES = [(1, 8), (2, 6), (3, 4)]


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The application that `mlflow server` starts, in one process. Requests wait in the socket until it is up."""
    folder = tmp_path_factory.mktemp("mlflow")
    environment = os.environ | {
        "MLFLOW_DISABLE_TELEMETRY": "true",
        "_MLFLOW_SERVER_FILE_STORE": f"sqlite:///{folder}/mlflow.db",
        "_MLFLOW_SERVER_ARTIFACT_ROOT": "mlflow-artifacts:/",
        "_MLFLOW_SERVER_ARTIFACT_DESTINATION": str(folder),
        "_MLFLOW_SERVER_SERVE_ARTIFACTS": "true",
    }
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"http://127.0.0.1:{listener.getsockname()[1]}"
        command = [sys.executable, "-m", "uvicorn", f"--fd={listener.fileno()}", "mlflow.server.fastapi_app:app"]
        server = subprocess.Popen(command, env=environment, cwd=folder, pass_fds=[listener.fileno()])
    with server:
        try:
            mlflow.library().MlflowClient(address).search_experiments()
            yield address
        finally:
            server.kill()


def job(name: str = "job", **tracking: str) -> Any:
    metrics = [{"name": "rare", "mean": True}]
    return umbel.Job("adding:app", name=name, rounds=3, metrics=metrics, config={"step": 2}, tracking=tracking)


def manifest(folder: Path, made: Any) -> Path:
    (folder / "adding.py").write_text(CLIENT)
    (folder / "job.yaml").write_text(made.yaml())
    return folder / "job.yaml"


def in_mlflow(url: str, experiment: str) -> tuple[Any, list[tuple[int, float]]]:
    client = mlflow.library().MlflowClient(url)
    (run,) = client.search_runs([client.get_experiment_by_name(experiment).experiment_id])
    return run, sorted((it.step, it.value) for it in client.get_metric_history(run.info.run_id, "evaluate/loss"))


def in_tensorboard(logs: Path) -> list[tuple[int, float]]:
    from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

    (folder,) = logs.iterdir()
    events = EventAccumulator(str(folder)).Reload()
    assert b"app.config.step" in b"".join(events.PluginTagToContent("hparams").values())
    return [(it.step, it.value) for it in events.Scalars("evaluate/loss")]


def line(round_: int, loss: float, outcome: str = "Committed") -> str:
    return json.dumps(RoundRecord(round_, 1, 1e9, outcome=outcome, evaluate={"loss": loss}).to_json()) + "\n"


@pytest.fixture
def history(tmp_path: Path) -> Path:
    file = tmp_path / "history.jsonl"
    file.write_text("".join(line(*each) for each in LOSSES))
    return file


@pytest.mark.process
@pytest.mark.parametrize("command", ["run", "simulate"])
def test_metrics_settings_and_model_arrive(command: str, url: str, tmp_path: Path) -> None:
    path = manifest(tmp_path, job(command, mlflow=url, tensorboard=str(tmp_path / "logs")))
    assert getattr(umbel, command)(path, out=tmp_path / "run").outcome == "Complete"
    run, losses = in_mlflow(url, command)
    assert losses == in_tensorboard(tmp_path / "logs") == LOSSES
    assert run.info.status == "FINISHED"
    assert run.data.params.items() >= {"app.config.step": "2", "strategy.name": "FedAvg"}.items()
    assert run.data.metrics["round/examples"] == 60
    assert "train/rare" not in run.data.metrics, "only one silo reports it"
    assert "silo-1" not in str(run.to_dictionary())
    artifact = (
        mlflow.library().MlflowClient(url).download_artifacts(run.info.run_id, "model.safetensors", str(tmp_path))
    )
    (beside,) = tmp_path.glob("logs/*/model.safetensors")
    assert load_file(artifact)["w"].tolist() == load_file(beside)["w"].tolist() == [6]


@pytest.mark.process
def test_a_restart_continues_the_run_and_repeats_no_round(url: str, history: Path, tmp_path: Path) -> None:
    made, told = job(mlflow=url, experiment="again", tensorboard=str(tmp_path / "logs")).manifest, []
    for text in (line(1, 8) + line(2, 99, "Abandoned") + line(2, 6)[:20], history.read_text()):
        history.write_text(text)
        trackers = Trackers(made, "uid", history, told.append)
        trackers.start()
        trackers.finish("Failed")
    run, losses = in_mlflow(url, "again")
    assert losses == in_tensorboard(tmp_path / "logs") == LOSSES
    assert (run.info.status, told) == ("FAILED", [])


def test_the_final_results_reach_mlflow_once_after_a_restart(history: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """MLflow's store in a folder needs no server."""
    store, tracker = history.with_name("mlruns").as_uri(), mlflow.MlflowTracker
    monkeypatch.setenv("MLFLOW_ALLOW_FILE_STORE", "true")
    monkeypatch.setattr(mlflow, "MlflowTracker", lambda _, *others: tracker(store, *others))
    final = [{"round": 3, "evaluate": {"loss": 4, "auc": 0.75}}]
    for results in ([], final, final):
        write_results(history.parent, results)
        trackers = Trackers(job(mlflow="http://127.0.0.1").manifest, "uid", history, print)
        trackers.start()
        trackers.finish("Complete")
    run, losses = in_mlflow(store, "job")
    aucs = mlflow.library().MlflowClient(store).get_metric_history(run.info.run_id, "evaluate/auc")
    assert (losses, [(it.step, it.value) for it in aucs]) == (LOSSES, [(3, 0.75)])


def test_a_tracker_that_is_down_does_not_stop_the_job(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        path = manifest(tmp_path, job(mlflow=f"http://127.0.0.1:{closed.getsockname()[1]}"))
        assert umbel.simulate(path, out=tmp_path / "run").outcome == "Complete"
    assert "spec.tracking.mlflow: cannot be reached" in "".join(capsys.readouterr())


def test_a_tracker_that_comes_back_catches_up(history: Path, tmp_path: Path) -> None:
    logs, told = tmp_path / "logs", queue.Queue[str]()
    logs.touch()
    trackers = Trackers(job(tensorboard=str(logs)).manifest, "uid", history, told.put)
    trackers.start()
    assert "the job keeps running" in told.get()
    logs.unlink()
    trackers.finish("Complete")
    assert in_tensorboard(logs) == LOSSES
    assert told.empty()


def test_a_tracker_that_hangs_is_left_behind(history: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A blocking call stands in for a store that does not answer."""
    released, told = threading.Event(), []
    monkeypatch.setattr(tensorboard, "TensorBoardTracker", lambda *_: released.wait())
    monkeypatch.setattr(follower, "FINISH_SECONDS", 0)
    trackers = Trackers(job(tensorboard="logs").manifest, "uid", history, told.append)
    trackers.start()
    trackers.finish("Complete")
    released.set()
    assert "timed out, so" in told[0]


def test_a_uri_gets_the_whole_file(history: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follower, "BATCH_BYTES", 1)
    trackers = Trackers(job(tensorboard="memory://tracked").manifest, "uid", history, print)
    trackers.start()
    trackers.finish("Complete")
    store = fsspec.filesystem("memory")
    store.get("/tracked", str(tmp_path / "logs"), recursive=True)
    store.rm("/tracked", recursive=True)
    assert in_tensorboard(tmp_path / "logs") == LOSSES


def test_bad_settings_are_named(history: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for wrong in ("mlflow:5000", "http://me:secret@mlflow", "http://mlflow:65536"):
        with pytest.raises(JobError, match=r"spec\.tracking\.mlflow: .*is not a valid server URL"):
            job(mlflow=wrong)
    with pytest.raises(JobError, match=r"spec\.tracking\.tensorboard: .*password"):
        job(tensorboard="s3://me:secret@bucket")
    with pytest.raises(JobError, match="specifies no tracker"):
        job(experiment="alone")
    monkeypatch.setitem(sys.modules, "mlflow", None)
    with pytest.raises(JobError, match="pip install mlflow-skinny"):
        Trackers(job(mlflow="http://127.0.0.1").manifest, "uid", history, print)


def test_the_curve_begins_with_the_initial_model(history: Path, tmp_path: Path) -> None:
    history.with_name("initial.jsonl").write_text(line(0, 10))
    trackers = Trackers(job(tensorboard=str(tmp_path / "logs")).manifest, "uid", history, pytest.fail)
    trackers.start()
    trackers.finish("Failed", tmp_path / "model.safetensors")
    assert in_tensorboard(tmp_path / "logs") == [(0, 10), *LOSSES]
