"""SFT, DPO and QLoRA with the real libraries, in one played silo. `test_trl.py` runs this file."""

import math
import runpy
import sys
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import pytest
import torch
import transformers
from language_models import measure_answers, read_held_out, write_base, write_rows
from peft import LoraConfig, get_peft_model
from safetensors.numpy import save_file

from umbel import script
from umbel.export.formats.torch import export_module
from umbel.export.messages import ExportError, ExportRequest
from umbel.script.errors import ScriptError
from umbel.script.loop_run import LoopRun
from umbel.script.messages import ScriptTask
from umbel.sdk.api import WrongResult

from .played_silo import Killed, PlayedSilo, assert_equal

pytestmark = pytest.mark.filterwarnings("ignore")  # the libraries' own warnings

SCRIPT = Path(__file__).parent / "scripts/with_trl_recipes.py"


@pytest.fixture(autouse=True)
def _in_a_folder_with_a_base_and_rows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    write_base(tmp_path / "base")
    write_rows(tmp_path / "rows.jsonl", 15, 4)


def play(silo: PlayedSilo, features: str, base: str = "base") -> Any:
    """Returns the script's trainer."""
    silo.checkpoints = Path(f"state-{id(silo)}").absolute()
    words = [str(SCRIPT), ".", str(Path(base).absolute()), *features.split()]
    while True:
        silo.task = ScriptTask("initial")
        try:
            with mock.patch.object(script, "_run", LoopRun(silo)), mock.patch.object(sys, "argv", words):
                return runpy.run_path(str(SCRIPT))["trainer"]
        except Killed:
            continue


def export(model: Any, tokenizer: Any, folder: str, *, merge: bool = False) -> Any:
    """Returns the model that the lines of the export's card load."""
    trained = {name: weight.detach().numpy() for name, weight in model.named_parameters() if weight.requires_grad}
    save_file(trained, "model.safetensors")
    Path(folder).mkdir()
    request = ExportRequest("", "", str(Path.cwd()), 0, {}, [], "model.safetensors", None, merge, folder, "")
    variables = {"folder": folder}
    exec("\n".join(export_module(request, model, tokenizer).loading), variables)
    return variables["model"]


def measure_loss(model: Any) -> float:
    tokenizer = transformers.AutoTokenizer.from_pretrained("base")
    return float(np.mean(measure_answers(model, tokenizer, read_held_out([Path("rows.jsonl")]))))


def load_quantized(**settings: Any) -> Any:
    return transformers.AutoModelForCausalLM.from_pretrained("base", quantization_config=settings)


@pytest.mark.parametrize("features", ["sft", "qlora bf16", "dpo", "dpo qlora"])
def test_restarts_change_nothing(features: str) -> None:
    steady, restarted = PlayedSilo(), PlayedSilo(kills=[1], kills_within=[3])
    play(steady, features)
    play(restarted, features)
    assert steady.losses[-1] < steady.losses[0]
    assert_equal(restarted.model, steady.model)
    assert {array.dtype.name for array in steady.model.values()} == {"float32"}  # masks allow any weights for it


@pytest.mark.parametrize("features", ["sft", "qlora"])
@pytest.mark.parametrize("merge", [False, True])
def test_an_export_has_the_loss_that_was_sent(features: str, merge: bool) -> None:
    silo = PlayedSilo()
    trainer = play(silo, features)
    loaded = export(trainer.model, trainer.processing_class, "export", merge=merge)
    assert getattr(loaded, "is_quantized", False) == (features == "qlora" and not merge)
    assert Path("export/adapter_model.safetensors").exists() != merge
    assert silo.losses[-1] < silo.losses[0] - 0.2
    # On some CPUs, bitsandbytes evaluates in bfloat16.
    assert measure_loss(loaded) == pytest.approx(silo.losses[-1], rel=5e-3 if features == "qlora" else 1e-5)


@pytest.mark.parametrize("merge", [False, True])
def test_the_export_of_a_base_with_8_bits(merge: bool) -> None:
    model = get_peft_model(
        load_quantized(load_in_8bit=True), LoraConfig(task_type="CAUSAL_LM", init_lora_weights=False)
    )
    loss = measure_loss(model)
    assert measure_loss(export(model, None, "export", merge=merge)) == pytest.approx(loss, rel=0.02)


def test_a_merge_with_other_outputs_is_refused() -> None:
    """The sum of the weights lacks DoRA's magnitudes."""
    model = get_peft_model(load_quantized(load_in_4bit=True), LoraConfig(task_type="CAUSAL_LM", use_dora=True))
    with torch.no_grad():
        next(weight for name, weight in model.named_parameters() if "magnitude" in name).mul_(1.01)
    with pytest.raises(ExportError, match=r"q_proj' would differ from the adapter's by 0\.99%"):
        export(model, None, "export", merge=True)


def test_packing_keeps_the_number_of_examples() -> None:
    silo = PlayedSilo()
    assert len(play(silo, "bfd").train_dataset) < 12
    assert silo.counts == {12, 3}
    with pytest.raises(ScriptError, match="examples cannot be counted"):
        play(PlayedSilo(), "wrapped")


def test_dpo_after_sft() -> None:
    sft = PlayedSilo()
    trainer = play(sft, "sft")
    from_file = PlayedSilo(starts_from_file=True)
    from_file.fetch = lambda _: iter(sft.model.items())
    with pytest.raises(WrongResult) as refusal:
        play(from_file, "dpo")
    assert refusal.value.code.name == "ReferenceModelDiffers"
    assert not from_file.steps

    export(trainer.model, trainer.processing_class, "adapter")
    steady, restarted = PlayedSilo(), PlayedSilo(kills=[1], kills_within=[3])
    trainer = play(steady, "dpo adapter", "adapter")
    assert trainer.state.log_history[0]["loss"] == pytest.approx(math.log(2))  # the policy equals its reference
    play(restarted, "dpo adapter", "adapter")
    assert_equal(restarted.model, steady.model)
    loss = measure_loss(trainer.model)
    assert measure_loss(export(trainer.model, trainer.processing_class, "preferred")) == pytest.approx(loss)


def test_dpo_accepts_a_new_adapter_with_other_random_factors() -> None:
    first = PlayedSilo()
    play(first, "dpo")
    new = {name: array if "lora_A" in name else np.zeros_like(array) for name, array in first.model.items()}
    silo = PlayedSilo(starts_from_file=True)
    silo.fetch = lambda _: iter((silo.model if silo.steps else new).items())
    assert play(silo, "dpo").state.log_history[0]["loss"] == pytest.approx(math.log(2))


@pytest.mark.parametrize(
    ("features", "code"), [("dpo sync", "ReferenceModelMoves"), ("sft best", "PerplexityMaximized")]
)
def test_a_setting_that_gives_a_wrong_model_is_refused(features: str, code: str) -> None:
    silo = PlayedSilo()
    with pytest.raises(WrongResult) as refusal:
        play(silo, features)
    assert refusal.value.code.name == code
    assert not silo.counts
