"""`umbel run` and `umbel report` up to where processes start: each fault is one line, before anything is made."""

import json
import os
import socket
from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner
from click.testing import Result as Invoked
from safetensors.numpy import load_file, save_file

from umbel.cli import main
from umbel.errors import CliError
from umbel.runner.directory import RunDirectory
from umbel.runner.local import write_results
from umbel.runner.planning import option_checks
from umbel.runner.status_reader import parse_status
from umbel.runner.supervisor import RunResult

MANIFEST = """\
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: digits}
spec:
  app: {client: "client:app"}
  rounds: {total: 3, quorum: 3}
  metrics: [{name: accuracy, min: 0, max: 1}]
  silos:
    - {name: a, dataset: ct}
    - {name: b, dataset: ct}
    - {name: c, dataset: mr}
"""
CLIENT = """\
import numpy as np
import umbel

class Digits(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros((64, 10), np.float32), "b": np.zeros(10, np.float32)}

    def num_examples(self, ctx):
        return 100

    def fit(self, parameters, ctx):
        return umbel.Update(parameters)

app = Digits()
"""


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The working directory, with a manifest and its client in it."""
    (tmp_path / "job.yaml").write_text(MANIFEST)
    (tmp_path / "client.py").write_text(CLIENT)
    monkeypatch.chdir(tmp_path)
    return tmp_path


def said(capsys: pytest.CaptureFixture[str], *arguments: str) -> str:
    """The one line on stderr of a command that ends with exit code 2 and makes nothing."""
    assert main.run(list(arguments)) == 2
    output = capsys.readouterr()
    assert output.out == ""
    assert output.err.count("\n") == 1
    assert "Traceback" not in output.err
    assert not Path("runs").exists()
    return output.err


def invoke(*arguments: str) -> Invoked:
    return CliRunner().invoke(main.umbel, list(arguments))


@pytest.mark.parametrize("command", sorted(main.BUILT_IN))
def test_every_command_explains_itself(command: str) -> None:
    result = invoke(command, "--help")
    assert result.exit_code == 0
    assert result.output.startswith(f"Usage: umbel {command} ")
    described = result.output.split("Options:")[0]
    assert len(described.split()) > 15, "help is more than a synopsis"
    assert main.BUILT_IN[command][1]


@pytest.mark.usefixtures("folder")
class TestRefusals:
    def test_no_manifest(self, capsys: pytest.CaptureFixture[str]) -> None:
        assert "no.yaml: no such file" in said(capsys, "run", "no.yaml")

    def test_a_fault_in_the_manifest(self, capsys: pytest.CaptureFixture[str]) -> None:
        Path("job.yaml").write_text(MANIFEST.replace("quorum: 3", "quorum: 4"))
        assert "spec.rounds.quorum" in said(capsys, "run", "job.yaml")

    def test_data_for_an_unknown_dataset(self, capsys: pytest.CaptureFixture[str]) -> None:
        text = said(capsys, "run", "job.yaml", "--data", "xray=.")
        assert "no silo has a dataset named 'xray'; the manifest has ct, mr" in text

    def test_an_unknown_silo_to_debug(self, capsys: pytest.CaptureFixture[str]) -> None:
        text = said(capsys, "run", "job.yaml", "--silo", "d")
        assert "--silo d: silo not found; the manifest has a, b, c" in text

    def test_data_that_is_not_there(self, capsys: pytest.CaptureFixture[str]) -> None:
        assert "--data ct=gone: no such file or folder" in said(capsys, "run", "job.yaml", "--data", "ct=gone")

    def test_data_without_a_path(self, capsys: pytest.CaptureFixture[str]) -> None:
        assert "use the form --data NAME=PATH" in said(capsys, "run", "job.yaml", "--data", "ct")

    def test_data_that_cannot_be_read(
        self, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
    ) -> None:
        Path("data").mkdir()
        real = os.access  # root may read anything
        monkeypatch.setattr(os, "access", lambda path, *a, **k: path != Path("data") and real(path, *a, **k))
        assert "--data ct=data: cannot be read" in said(capsys, "run", "job.yaml", "--data", "ct=data")

    @pytest.mark.parametrize(
        ("given", "words"),
        [
            ("a", "--eligibility a: expected a silo and a file; use the form --eligibility SILO=FILE"),
            ("d=rules", "--eligibility d=rules: the manifest has no silo 'd'"),
            ("a=gone", "gone: no such file; specify a file with the fields of a site file's eligibility section"),
            ("a=rules", "rules: maxLoad: 0 is not more than 0; use more than 0"),
        ],
    )
    def test_rules_of_eligibility(self, capsys: pytest.CaptureFixture[str], given: str, words: str) -> None:
        Path("rules").write_text("maxLoad: 0\n")
        assert words in said(capsys, "run", "job.yaml", "--eligibility", given)

    def test_a_busy_port(self, capsys: pytest.CaptureFixture[str]) -> None:
        with socket.create_server(("127.0.0.1", 0)) as busy:
            port = str(busy.getsockname()[1])
            assert f"--port {port}: is in use by another process" in said(capsys, "run", "job.yaml", "--port", port)

    def test_a_directory_that_holds_something(self, capsys: pytest.CaptureFixture[str]) -> None:
        assert "not empty" in said(capsys, "run", "job.yaml", "--out", ".")

    def test_a_job_that_selects_silos_by_label(self, capsys: pytest.CaptureFixture[str]) -> None:
        head = MANIFEST.split("  silos:")[0]
        Path("job.yaml").write_text(head + "  siloSelector: {matchLabels: {tier: gold}, dataset: ct}\n")
        assert "spec.silos: is empty" in said(capsys, "run", "job.yaml")

    def test_resume_of_a_directory_without_a_run(self, capsys: pytest.CaptureFixture[str]) -> None:
        assert "not a run directory" in said(capsys, "run", "--resume", ".")

    def test_resume_of_a_complete_run(self, folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
        run = RunDirectory.create(folder / "done", folder / "job.yaml", {})
        run.facts.outcome = "Complete"
        run.save()
        assert "is Complete" in said(capsys, "run", "--resume", "done")

    def test_resume_of_a_run_in_use(self, folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
        run = RunDirectory.create(folder / "busy", folder / "job.yaml", {})
        with run.held():
            assert "in use by another" in said(capsys, "run", "--resume", "busy")

    def test_resume_whose_data_is_gone(self, folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
        RunDirectory.create(folder / "old", folder / "job.yaml", {"ct": folder / "moved"})
        assert "moved: no such file or folder" in said(capsys, "run", "--resume", "old")

    def test_resume_whose_rules_are_gone(self, folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
        RunDirectory.create(folder / "old", folder / "job.yaml", {}, {"a": folder / "moved"})
        assert "moved: no such file;" in said(capsys, "run", "--resume", "old")

    @pytest.mark.parametrize("arguments", [(), ("job.yaml", "--resume", "x"), ("--resume", "x", "--dry-run")])
    def test_options_that_exclude_each_other(self, arguments: tuple[str, ...]) -> None:
        assert invoke("run", *arguments).exit_code == 2

    @pytest.mark.parametrize("option", ["--try-train", "--try-restart", "--link=10Mbit"])
    def test_options_of_a_dry_run(self, option: str) -> None:
        result = invoke("run", "job.yaml", option)
        assert result.exit_code == 2
        assert f"{option.partition('=')[0]} requires --dry-run" in result.output

    def test_report_of_a_directory_without_a_run(self, capsys: pytest.CaptureFixture[str]) -> None:
        assert "not a run directory" in said(capsys, "report", ".")


def test_a_privileged_port_without_permission(monkeypatch: pytest.MonkeyPatch) -> None:
    def refused(self: socket.socket, address: object) -> None:
        raise PermissionError(13, "Permission denied")

    monkeypatch.setattr(socket.socket, "bind", refused)
    with pytest.raises(CliError, match="--port 443: permission denied"):
        option_checks.check_port(443)


class TestDryRun:
    def test_the_plan_has_defaults_estimate_and_warnings(self, folder: Path) -> None:
        result = invoke("run", str(folder / "job.yaml"), "--dry-run")
        assert result.exit_code == 0, result.output
        for part in (
            "  # seed: not set: 0, and a secret in each real silo",
            "    quorum: 3\n",
            "    updates: 3  # default",
            "#   model: 2 tensors, 650 values, 2.6 kB",
            "#   download: 7.8 kB (3 silos",
            "#   upload: 7.8 kB (3 updates of 2.6 kB)",
            "#     training: at most 24 h; silos are notified 60 s before",
            "# warning: spec.rounds.quorum:",
        ):
            assert part in result.output
        assert not Path("runs").exists()

    @pytest.mark.parametrize(("transports", "saved"), [("http, grpc", True), ("grpc, http", False)])
    def test_the_plan_says_what_encoding_saves_and_changes(self, folder: Path, transports: str, saved: bool) -> None:
        with (folder / "job.yaml").open("a") as manifest:
            manifest.write(f"  compression: {{updates: Auto}}\n  server: {{transports: [{transports}]}}\n")
        output = invoke("run", str(folder / "job.yaml"), "--dry-run").output
        line = (
            "#   saved by encoding: 5.75 kB of uploads, 0 B of downloads; rounding changes an update by about 1.1% "
            "of its norm"
        )
        assert (line in output) == saved
        assert "#   updates are whole over gRPC and Int8 over HTTP" in output

    def test_the_plan_is_a_manifest_that_runs(self, folder: Path) -> None:
        first = invoke("run", str(folder / "job.yaml"), "--dry-run").output
        (folder / "job.yaml").write_text(first)
        assert option_checks.read_job(folder / "job.yaml")

    def test_a_client_that_cannot_be_imported(self, folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
        (folder / "client.py").unlink()
        assert "spec.app.client" in said(capsys, "run", "job.yaml", "--dry-run")


def test_report_from_the_history_a_server_left(folder: Path) -> None:
    run = RunDirectory.create(folder / "run", folder / "job.yaml", {})
    run.facts.outcome = "Complete"
    run.save()
    run.server_state.mkdir(parents=True)
    record = {"round": 1, "attempt": 1, "outcome": "Committed", "invited": 3, "full": 3, "evaluate": {"accuracy": 0.75}}
    run.history.write_text(json.dumps(record) + "\n")
    result = invoke("report", str(run.path))
    assert result.exit_code == 0, result.output
    page = run.report.read_text()
    assert "<dt>accuracy, last model</dt><dd>0.75</dd>" in page
    assert "<dt>strategy</dt><dd>FedAvg" in page
    assert "Complete" in page


def test_the_report_lists_only_the_frameworks_that_the_job_requires(folder: Path) -> None:
    (folder / "requirements.txt").write_text("# jax\nTorch>=2.9\n")
    run = RunDirectory.create(folder / "run", folder / "job.yaml", {})
    run.facts.versions = {"Python": "3.14.0", "torch": "2.9.0", "jax": "0.7.1"}
    run.save()
    run.server_state.mkdir(parents=True)
    run.history.write_text(json.dumps({"round": 1}) + "\n")
    assert invoke("report", str(run.path)).exit_code == 0
    assert "<dd>Python 3.14.0, torch 2.9.0 (other installed frameworks are in run.json)</dd>" in run.report.read_text()


def test_a_run_that_was_stopped_gives_its_newest_model_and_can_be_resumed(folder: Path) -> None:
    run = RunDirectory.create(folder / "run", folder / "job.yaml", {})
    models = [run.server_state / f"checkpoints/checkpoint-00000{round}/model.safetensors" for round in (0, 1)]
    for round, model in enumerate(models):
        model.parent.mkdir(parents=True)
        save_file({"w": np.array([round])}, model)
    run.history.write_text(json.dumps({"round": 1, "attempt": 1, "outcome": "Committed"}) + "\n")
    older = parse_status({"phase": "Training", "model": {"round": 0, "digest": "", "path": str(models[0])}})
    assert write_results(run, RunResult("Stopped", "", older)).model
    assert load_file(run.model)["w"] == [1]
    assert run.report.exists()
    assert RunDirectory.open(run.path).facts.outcome == ""


def test_report_written_elsewhere(folder: Path) -> None:
    RunDirectory.create(folder / "run", folder / "job.yaml", {})
    assert invoke("report", "run", "--out", "page.html").exit_code == 0
    assert Path("page.html").read_text().startswith("<!doctype html>")
    assert main.run(["report", "run", "--out", "no/such/folder.html"]) == 2


def test_a_python_file_or_the_directory_of_a_run_is_not_taken_for_a_job(folder: Path) -> None:
    (RunDirectory.create(Path("earlier"), Path("job.yaml"), {}).path / "server").mkdir(exist_ok=True)
    for given, words in (("client.py", "is a Python file, not a manifest"), ("earlier", "or use --resume earlier")):
        error = CliRunner().invoke(main.umbel, ["run", given]).exception
        assert isinstance(error, CliError)
        assert words in str(error)
    assert not (folder / "runs").exists()
