"""`umbel initial`, for a script that the server cannot run. A file stands in for the GPU of the author's machine."""

from pathlib import Path

import numpy as np
import pytest
from commands import umbel as command
from safetensors.numpy import save_file

import umbel
from umbel.errors import CliError
from umbel.images import check, probe
from umbel.job import load

from .study import Study, outcomes

pytestmark = pytest.mark.process

FROM_FILE = {"initial": {"from": "Checkpoint", "uri": "initial.safetensors"}}
SCRIPT = """
import pathlib, sys
import numpy as np
from umbel import script
data = pathlib.Path(sys.argv[1])
(data / "started").touch()
assert data.name != "sample" or (data / "gpu").exists(), "Found no NVIDIA driver"
model = {"w": np.full(int(sys.argv[2]), float(len(np.load(data / "rows.npy"))))}
for epoch in script.rounds(range(2), model, examples=20):
    model["w"] += 1
"""
LORA = """
import sys, peft, torch
from umbel import script
base = torch.nn.Sequential(torch.nn.Linear(2, 2)).to(getattr(torch, sys.argv[1]))
model = peft.get_peft_model(base, peft.LoraConfig(r=1, target_modules=["0"]))
for epoch in script.rounds(range(1), model, examples=20):
    pass
"""


@pytest.fixture
def study(tmp_path: Path) -> Study:
    made = Study(tmp_path, [0])
    (made.folder / "train.py").write_text(SCRIPT)
    (made.folder / "sample/gpu").touch()
    assert 'uri: "initial.safetensors"' in command("initial", made.manifest("train.py", "{data}", "1"))
    for name in ("gpu", "started"):
        (made.folder / "sample" / name).unlink()
    return made


def test_a_refusal_ends_with_its_own_remedy(tmp_path: Path) -> None:
    study = Study(tmp_path, [0])
    lines = ["from umbel import script", "assert script._run._client.reads_sample", "script.attach({})"]
    (study.folder / "train.py").write_text("\n".join(lines))
    with pytest.raises(umbel.UmbelError, match="pass the Trainer") as refused:
        study.run("train.py", "{data}")
    assert "GPU" not in str(refused.value)


def test_without_the_file_the_server_names_the_command(study: Study) -> None:
    with pytest.raises(umbel.UmbelError, match=r"NVIDIA driver.*with no GPU and no data.*`umbel initial`"):
        study.run("train.py", "{data}", "1")


@pytest.mark.parametrize(
    ("line", "remedy"),
    [
        ("import a_missing_package", "a_missing_package.*add it to requirements.txt"),
        pytest.param(
            "import transformers; transformers.AutoConfig.from_pretrained('nobody/base')",
            "build the image with `umbel build`",
            marks=pytest.mark.frameworks,
        ),
    ],
)
def test_what_an_image_lacks_has_its_own_remedy(line: str, remedy: str, tmp_path: Path, monkeypatch) -> None:
    study = Study(tmp_path, [0])
    monkeypatch.setenv("HF_HUB_OFFLINE", "1")
    (study.folder / "train.py").write_text(line)
    with pytest.raises(umbel.UmbelError, match=remedy) as refusal:
        study.run("train.py", "{data}")
    assert "umbel initial" not in str(refusal.value)


def test_with_the_file_the_server_never_runs_the_script(study: Study) -> None:
    run = study.run("train.py", "{data}", "1", model=FROM_FILE)
    assert run.model["w"].tolist() == [4 + 2]  # the sample has four rows
    assert not (study.folder / "sample/started").exists()


def test_a_file_of_another_layout_is_the_authors_mistake_before_round_1(study: Study, capsys) -> None:
    run = study.run("train.py", "{data}", "3", model=FROM_FILE)
    assert run.outcome == "Failed"
    assert not any(path.read_text() for path in run.path.rglob("history.jsonl"))
    said = " ".join("".join(capsys.readouterr()).split())
    assert "is not the job's initial model" in said
    assert "the script must create the same model" in said


@pytest.mark.frameworks
def test_the_frozen_weights_of_lora_are_compared_and_not_sent(tmp_path: Path) -> None:
    study = Study(tmp_path, [0])
    (study.folder / "lora.py").write_text(LORA)
    command("initial", study.manifest("lora.py", "bfloat16", "{data}"))
    run = study.run("lora.py", "bfloat16", "{data}", model=FROM_FILE)
    assert outcomes(run) == ["Committed"]
    assert all("lora" in name for name in run.model)
    assert (
        "this silo's frozen weights do not match" in study.run("lora.py", "float32", "{data}", model=FROM_FILE).reason
    )


def test_another_seed_is_not_ignored(study: Study) -> None:
    with pytest.raises(umbel.UmbelError, match=r"was created with spec\.seed 0 .*regenerate the file"):
        study.simulate("train.py", "{data}", "1", model=FROM_FILE, seed=7)


def test_a_trained_model_is_not_overwritten(study: Study) -> None:
    save_file({"w": np.ones(1)}, study.folder / "initial.safetensors")
    assert "was not written by `umbel initial`" in command("initial", study.folder, fails=True)


def test_a_build_excuses_a_missing_gpu_but_no_missing_package(study: Study, monkeypatch, capfd) -> None:
    monkeypatch.setenv("PYTHONPATH", str(study.folder))
    app = check.app_of(load(study.manifest("train.py", "{data}", "1", model=FROM_FILE)))
    assert probe.main(app) == 0
    assert "umbel: spec.app.script: train.py raised AssertionError" in capfd.readouterr().err
    (study.folder / "train.py").write_text("import not_installed")
    assert probe.main(app) != 0


def test_a_script_with_rounds_cannot_evaluate_the_initial_model(tmp_path: Path) -> None:
    study = Study(tmp_path, [1])
    loop = 'for epoch in script.rounds(range(2), {"w": np.zeros(1)}, examples=1): pass'
    (study.folder / "looping.py").write_text(f"import numpy as np\nfrom umbel import script\n{loop}")
    for start in (study.simulate, study.run):
        with pytest.raises(CliError, match=r"spec\.evaluation\.initial: a script with `rounds` has no validation"):
            start("looping.py", "{data}", evaluation={"initial": True})
