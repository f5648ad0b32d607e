"""``send_frozen=False`` in whole jobs, dry runs and exports."""

import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml
from commands import umbel as command
from needs import tool_is_missing
from safetensors.numpy import load_file, save_file
from unit.server.stopped_clock import StoppedClock

import umbel
from umbel.client.storage import checkpoints
from umbel.common.contracts.continued_job import JOB_VARIABLE, STATE_VARIABLE
from umbel.common.contracts.trial_messages import MODEL, TrialRequest
from umbel.core.coordinator import Coordinator
from umbel.core.global_model import GlobalModel
from umbel.job import load, resolve
from umbel.runner.planning.estimate import model_size
from umbel.sdk.model_file import ModelFile
from umbel.server.initial_model import InitialModelError, LoadedModel, initial_model
from umbel.server.starting_state import starting_state
from umbel.server.storage.checkpoint_store import CheckpointError, CheckpointStore
from umbel.tensors.frozen import digest

from .study import SMALL, Study

pytestmark = [pytest.mark.process, pytest.mark.frameworks]

SCRIPT = "with_backbone.py"
BACKBONE = {f"backbone.{layer}.{name}" for layer in range(3) for name in ("weight", "bias")}
# The backbone has 17,280 frozen values, 256 statistics and an int64 counter, and the head has 129 values.
NOTICE = "69,120 of the model's 70,668 bytes are frozen weights"


@pytest.fixture
def study(tmp_path: Path) -> Study:
    return Study(tmp_path, [0])


def read_history(run: umbel.Run) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (run.path / "server/state/history.jsonl").read_text().splitlines()]


def read_console(capsys: pytest.CaptureFixture[str]) -> str:
    return " ".join("".join(capsys.readouterr()).split())


def export(run: umbel.Run) -> dict[str, np.ndarray]:
    folder = run.path.with_name(f"export-{run.path.name}")
    command("export", run.path, "-o", folder)
    return load_file(folder / "model.safetensors")


def test_a_head_on_a_pretrained_resnet(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """With masks, a test silo and a restart, the argument changes only the traffic."""
    monkeypatch.setenv("PYTHONPATH", f"{sys.prefix}/libraries", prepend=os.pathsep)  # which has timm
    monkeypatch.setenv("HF_HUB_DISABLE_TELEMETRY", "1")
    from huggingface_hub import hf_hub_download
    from sklearn.datasets import load_digits

    try:
        pretrained = hf_hub_download("timm/resnet18.a1_in1k", "model.safetensors")
    except OSError as error:
        tool_is_missing(f"the pretrained ResNet-18 cannot be downloaded: {error}")
    study = Study(tmp_path, range(4))
    digits = load_digits()
    for number, folder in enumerate([*study.data.values(), study.folder / "sample"]):
        rows = slice(64 * number, 64 * number + 64)
        np.savez(folder / "digits.npz", images=digits.images[rows], labels=digits.target[rows])
    silos = [{"name": name, "dataset": name} for name in study.data]
    silos[-1]["role"] = "Evaluate"
    spec = {"silos": silos, "privacy": {**SMALL, "secureAggregation": "Everyone"}, "rounds": {"total": 3}}

    spec["results"] = {"bySilo": True}  # a test silo is not masked
    sent = study.run("resnet_probe.py", "{data}", pretrained, **spec)
    assert "44,706,048 of the model's 44,765,128 bytes are frozen" in read_console(capsys)  # 11,176,512 float32 values
    study.mark("silo-2", "dies")
    local = study.run("resnet_probe.py", "{data}", pretrained, "local", **spec)
    assert "bytes are frozen" not in read_console(capsys)

    assert (sent.outcome, local.outcome, sent.warnings) == ("Complete", "Complete", [])
    assert not (study.data["silo-2"] / "dies").exists()
    backbone = {name: array for name, array in load_file(pretrained).items() if not name.startswith("fc.")}
    statistics = {name for name in backbone if "running_" in name or "num_batches" in name}
    assert local.model.keys() == {"fc.weight", "fc.bias", *statistics}
    rounds = [[row for row in read_history(run) if row["outcome"] == "Committed"] for run in (sent, local)]
    losses = [[(row["evaluate"]["loss"], row["external"]["metrics"]["loss"]) for row in rows] for rows in rounds]
    assert losses[0] == losses[1]
    assert len(set(losses[1])) == 3
    traffic = [rows[-1]["bytesUp"] + rows[-1]["bytesDown"] for rows in rounds]
    assert traffic[0] > 100 * traffic[1]
    exported = export(local)
    np.testing.assert_equal(exported, export(sent))
    for name in backbone.keys() - statistics:
        np.testing.assert_array_equal(exported[name], backbone[name])


def test_the_dry_run_names_the_argument_and_follows_it(study: Study) -> None:
    default = command("run", study.manifest(SCRIPT, "{data}"), "--dry-run")
    assert f"notice: {NOTICE}" in default
    assert "send_frozen=False" in default
    local = command("run", study.manifest(SCRIPT, "{data}", "local"), "--dry-run")
    assert "model: 5 tensors, 386 values" in local
    assert "stays in the silos: 69.1 kB" in local
    assert "send_frozen" not in local


def test_the_estimate_counts_the_frozen_weights_in_a_trainers_checkpoints(study: Study) -> None:
    job = resolve(load(study.manifest("with_keras.py", "{data}", "frozen", "local")))
    size = model_size(job, study.folder)
    assert size is not None
    assert size.script_frozen.checkpoint_bytes == 4 * (3 * 8 + 8 + 2 * 8)  # the inner layer, and gamma and beta


@pytest.mark.filterwarnings("ignore")  # those of Keras
def test_the_export_of_a_keras_model_has_its_frozen_layers(study: Study) -> None:
    expected = study.alone("with_keras.py", "{data}", "frozen")
    run = study.simulate("with_keras.py", "{data}", "frozen", "local")
    assert "inner.kernel" not in run.model
    command("export", run.path, "-o", study.folder / "exported")
    import keras  # the script has chosen its backend

    model = keras.saving.load_model(study.folder / "exported/model.keras")
    np.testing.assert_array_equal(model.get_layer("inner").kernel, expected["inner.kernel"])
    np.testing.assert_array_equal(model.get_layer("head").kernel, run.model["head.kernel"])


def test_a_silo_with_another_backbone_is_stopped_before_round_1(study: Study) -> None:
    study.mark("silo-1", "other-backbone")
    run = study.run(SCRIPT, "{data}", "local")
    assert run.outcome == "Failed"
    assert "this silo's frozen weights do not match the job's" in run.reason
    assert not any(path.read_text() for path in run.path.rglob("history.jsonl"))


@pytest.mark.parametrize("features", ["hides-one", "hides-one breaks"])
def test_a_changed_backbone_fails_the_job(study: Study, features: str, capsys: pytest.CaptureFixture[str]) -> None:
    """Only the check at the end finds this change. A restarted script would load the original backbone, and pass."""
    run = study.run(SCRIPT, "{data}", "local", *features.split())
    assert run.outcome == "Failed"
    assert "'backbone.1.weight' has changed, but send_frozen=False" in read_console(capsys)


def test_a_job_with_a_changed_backbone_fails_again_when_it_is_resumed(study: Study) -> None:
    run = study.run(SCRIPT, "{data}", "local", "hides-one", rounds={"total": 3})
    assert run.outcome == "Failed"
    with contextlib.chdir(study.folder):
        said = command("run", "--resume", run.path, fails=True)
    assert "before this client's restart" in " ".join(said.split())


def test_a_final_error_holds_only_in_its_job(tmp_path: Path) -> None:
    checkpoints.note_final_error(tmp_path, "first", "it has changed")
    assert checkpoints.read_final_error(tmp_path, "first") == "it has changed"
    assert checkpoints.read_final_error(tmp_path, "second") == ""


@pytest.mark.parametrize(
    ("began_with", "fault"),
    [(False, "cannot change after the job has started"), (True, "export the model with `umbel export`")],
)
def test_a_resumed_job_cannot_change_the_argument(study: Study, began_with: bool, fault: str) -> None:
    run = study.run(SCRIPT, "{data}", *["local"] * began_with, rounds={"total": 1})
    record = (run.path / "model.record.json").read_bytes()
    study.mark("silo-1", "opposite")
    with contextlib.chdir(study.folder):
        said = command("run", "--resume", run.path, "--rounds", "3", fails=True)
    assert fault in " ".join(said.split())
    assert len(read_history(run)) == 1
    assert json.loads((run.path / "run.json").read_text())["outcome"] == "Complete"
    assert (run.path / "model.record.json").read_bytes() == record


def test_a_resumed_job_does_not_repeat_the_notice(study: Study, capsys: pytest.CaptureFixture[str]) -> None:
    run = study.run(SCRIPT, "{data}", rounds={"total": 1})
    assert NOTICE in read_console(capsys)
    with contextlib.chdir(study.folder):
        said = command("run", "--resume", run.path, "--rounds", "2")
    assert NOTICE not in " ".join(said.split())


def test_an_initial_file_cannot_replace_the_backbone(study: Study) -> None:
    tensors = study.alone(SCRIPT, "{data}", "other-backbone")
    save_file(tensors, study.folder / "other.safetensors")
    model = {"initial": {"from": "Checkpoint", "uri": "other.safetensors"}}
    said = command("run", study.manifest(SCRIPT, "{data}", "local", model=model), "--dry-run", fails=True)
    assert "would replace the frozen weight 'backbone.0.bias', which send_frozen=False" in " ".join(said.split())


async def load_initial(study: Study, tensors: dict[str, np.ndarray], **metadata: str) -> LoadedModel:
    """Starts from a file that names its buffers, as the model of an earlier job does."""
    save_file(tensors, study.folder / "earlier.safetensors", {"buffers": "[]", **metadata})
    model = {"initial": {"from": "Checkpoint", "uri": "earlier.safetensors"}}
    job = resolve(load(study.manifest(SCRIPT, "{data}", "local", model=model)))
    return await initial_model(job, [str(study.folder)], [study.folder])


async def test_an_initial_file_may_have_the_scripts_backbone(study: Study) -> None:
    tensors = study.alone(SCRIPT, "{data}")
    model = await load_initial(study, tensors)
    assert model.frozen.keys() == BACKBONE
    assert model.arrays.keys() == tensors.keys() - BACKBONE
    np.testing.assert_array_equal(model.arrays["head.weight"], tensors["head.weight"])


async def test_an_initial_head_must_be_that_of_the_scripts_backbone(study: Study) -> None:
    tensors = study.alone(SCRIPT, "{data}", "other-backbone")
    digests = {name: digest(tensors.pop(name)) for name in BACKBONE}
    with pytest.raises(
        InitialModelError, match=r"spec\.model\.initial.* different values of the frozen weight 'backbone"
    ):
        await load_initial(study, tensors, frozen=json.dumps(digests))


def test_a_simulation_with_a_private_frozen_weight(study: Study) -> None:
    run = study.simulate(SCRIPT, "{data}", "local", "decays", model={"localParameters": ["backbone.1.weight"]})
    assert run.outcome == "Complete"
    assert "backbone.1.weight" not in run.model


def test_a_trial_saves_the_head_with_the_digests_of_the_backbone(study: Study, tmp_path: Path) -> None:
    manifest = yaml.safe_load(study.manifest(SCRIPT, "{data}", "local").read_text())
    (state := tmp_path / "trial").mkdir()
    data, paths = str(study.data["silo-1"]), [str(study.folder)]
    request = TrialRequest(manifest, "silo-1", train=True, data=data, state=str(state), paths=paths, keeps=True)
    subprocess.run(
        [sys.executable, "-m", "umbel.runner.trial"], env=os.environ | request.encode(), cwd=state, check=True
    )
    model = ModelFile(state / MODEL)
    assert model.frozen.keys() == BACKBONE
    assert BACKBONE.isdisjoint(model.arrays)


@pytest.mark.parametrize("earlier_keeps", [False, True])
async def test_a_continued_job_cannot_change_the_argument(
    study: Study, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, earlier_keeps: bool
) -> None:
    paths = [str(study.folder)]
    sending, keeping = (resolve(load(study.manifest(SCRIPT, "{data}", *options))) for options in ((), ("local",)))
    first, later = (keeping, sending) if earlier_keeps else (sending, keeping)
    store = CheckpointStore(tmp_path / "earlier/checkpoints", "earlier")
    start = await starting_state(first, store, paths)
    model = GlobalModel(first, start.down, start.model)
    state = Coordinator(first, model, None, StoppedClock(), epoch=1, members=None).state()
    store.save(0, start.model, start.down, {}, state)
    monkeypatch.setenv(STATE_VARIABLE, str(tmp_path / "earlier"))
    monkeypatch.setenv(JOB_VARIABLE, "earlier")
    later = later.model_copy(update={"spec": later.spec.model_copy(update={"continue_from": "earlier"})})
    with pytest.raises(CheckpointError, match=r"backbone\.0\.bias is .*frozen at .* the same send_frozen"):
        await starting_state(later, CheckpointStore(tmp_path / "own/checkpoints", "own"), paths)
