"""SFT, QLoRA and DPO under DP-SGD, against losses that are written out here. `test_private_trainers.py` runs this file.

By hand: ``PYTHONPATH=.venv/trl .venv/bin/pytest tests/script/check_private_trl.py``.
"""

from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import pytest
import torch
from datasets import Dataset
from gpu_paths import GIB, as_on_gpu
from peft import LoraConfig
from tokenizers import Tokenizer, models, pre_tokenizers
from torch.nn.functional import cross_entropy, logsigmoid
from transformers import BitsAndBytesConfig, LlamaConfig, LlamaForCausalLM, PreTrainedTokenizerFast, PrinterCallback
from trl import DPOConfig, DPOTrainer, KTOConfig, KTOTrainer, SFTConfig, SFTTrainer, pack_dataset

from umbel.script.trainers.private_group import Group
from umbel.sdk.api import WrongResult

from .played_silo import assert_equal
from .private_silo import QUIET, GradientCheck, PrivateSilo, without_noise

pytestmark = pytest.mark.filterwarnings("default")

WORDS = Tokenizer(models.WordLevel({word: number for number, word in enumerate("eabcdfgh")}, "e"))
WORDS.pre_tokenizer = pre_tokenizers.Whitespace()
TOKENIZER = PreTrainedTokenizerFast(tokenizer_object=WORDS, eos_token="e", pad_token="e")
RANDOM = np.random.default_rng(1)
TEXTS = [[" ".join(RANDOM.choice(list("abcdfgh"), RANDOM.integers(2, 20))) + " " for _ in range(3)] for _ in range(14)]
FOUR_BITS = {"quantization_config": BitsAndBytesConfig(load_in_4bit=True), "device_map": {"": "cpu"}}


@pytest.fixture(autouse=True)
def _in_a_folder_with_a_base_model(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    torch.manual_seed(0)
    sizes = {"hidden_size": 64, "intermediate_size": 64, "num_hidden_layers": 2, "num_attention_heads": 2}
    LlamaForCausalLM(LlamaConfig(vocab_size=8, **sizes, bos_token_id=0, eos_token_id=0)).save_pretrained("base")


def make(kind: type = SFTTrainer, load: Any = None, **settings: Any) -> Any:
    """Returns a trainer with two rounds of three steps, each on 2 × 2 of 14 rows."""
    torch.manual_seed(0)
    model = LlamaForCausalLM.from_pretrained("base", dtype=torch.float32, **(load or {}))
    columns = ("prompt", "chosen", "rejected") if kind is DPOTrainer else ("prompt", "completion")
    rows = Dataset.from_list([dict(zip(columns, texts, strict=False)) for texts in TEXTS])
    if kind is KTOTrainer:
        rows = rows.add_column("label", [True, False] * 7)
    rounds = {"max_steps": 6, "eval_strategy": "steps", "eval_steps": 3, "learning_rate": 0.01, "max_grad_norm": 0}
    batches = {"per_device_train_batch_size": 2, "gradient_accumulation_steps": 2}
    config = {SFTTrainer: SFTConfig, DPOTrainer: DPOConfig, KTOTrainer: KTOConfig}[kind]
    trainer = kind(
        model,
        args=config("out", **QUIET | rounds | batches | {"bf16": False, "gradient_checkpointing": False} | settings),
        train_dataset=rows,
        eval_dataset=rows.select(range(2)),
        processing_class=TOKENIZER,
        peft_config=LoraConfig(r=2, target_modules="all-linear", task_type="CAUSAL_LM"),
    )
    trainer.remove_callback(PrinterCallback)
    return trainer


def sft_loss(model: Any, row: Any) -> torch.Tensor:
    """The mean over the tokens of the completion."""
    logits = model(input_ids=torch.tensor([row["input_ids"]])).logits
    return cross_entropy(logits[0, :-1].float(), torch.tensor(row["labels"][1:]))


def dpo_loss(model: Any, row: Any) -> torch.Tensor:
    def score(answer: str) -> torch.Tensor:
        ids = torch.tensor([row["prompt_ids"] + row[answer]])
        losses = cross_entropy(model(input_ids=ids).logits[0, :-1], ids[0, 1:], reduction="none")
        return -losses[-len(row[answer]) :].sum()

    with torch.no_grad(), model.disable_adapter():
        reference = score("chosen_ids") - score("rejected_ids")
    return -logsigmoid(0.1 * (score("chosen_ids") - score("rejected_ids") - reference))


REENTRANT = {"gradient_checkpointing": True, "gradient_checkpointing_kwargs": {"use_reentrant": True}}
CASES = {  # the settings, a clip that only some gradients reach, and the tolerance
    "SFT": ({}, 1.5, 1e-4),
    "checkpointing": ({"gradient_checkpointing": True}, 1.5, 1e-4),
    "reentrant checkpointing": (REENTRANT, 1.5, 1e-4),
    "QLoRA": ({"load": FOUR_BITS, "gradient_checkpointing": True}, 1.5, 1e-2),
    "DPO": ({"kind": DPOTrainer}, 0.5, 1e-4),
    "DPO with checkpointing": ({"kind": DPOTrainer, "gradient_checkpointing": True}, 0.5, 1e-4),
}


@pytest.mark.parametrize("case", CASES)
def test_each_gradient_equals_a_loop_over_single_examples(tmp_path: Path, case: str) -> None:
    settings, clip, tolerance = CASES[case]
    trainer = make(**settings)
    check = GradientCheck(trainer, dpo_loss if "DPO" in case else sft_loss, clip, size=4)
    with without_noise():
        PrivateSilo(tmp_path, clip).run(lambda: trainer)
    assert len(check.errors) == 6
    assert max(check.errors) < tolerance
    assert set(check.clipped) == {True, False}


@pytest.mark.parametrize("case", ["SFT", "reentrant checkpointing", "QLoRA", "DPO"])
def test_each_gradient_on_a_gpu_equals_a_loop_over_single_examples(tmp_path: Path, case: str) -> None:
    settings, clip, tolerance = CASES[case]
    trainer = make(**settings)
    check = GradientCheck(trainer, dpo_loss if "DPO" in case else sft_loss, clip, size=4)
    silo = PrivateSilo(tmp_path, clip)
    spy = mock.patch.object(Group, "compute_gradients", autospec=True, side_effect=Group.compute_gradients)
    with without_noise(), as_on_gpu(GIB // 8), spy as computed:
        silo.run(lambda: trainer)
    assert len(check.errors) == 6
    assert max(check.errors) < tolerance
    served = sum(call.args[0].served for call in computed.call_args_list[1:])  # the first is the trial
    assert served == (0 if case == "DPO" else sum(check.sizes))
    assert ("one example at a time, since compute_loss" if case == "DPO" else "in groups") in silo.answers[0].noise


@pytest.mark.parametrize("case", ["SFT", "QLoRA", "DPO"])
def test_a_restart_is_exact_and_the_logs_have_no_exact_value(tmp_path: Path, case: str) -> None:
    whole, killed = PrivateSilo(tmp_path / "whole"), PrivateSilo(tmp_path / "killed", kills=[1])
    for silo in (whole, killed):
        trainer = silo.run(lambda: make(**CASES[case][0], logging_steps=1))
    assert_equal(killed.model, whole.model)
    assert len(killed.losses) == 2
    logged = {name for entry in trainer.state.log_history for name in entry}
    assert logged == {"epoch", "step", "learning_rate", "grad_norm", "eval_loss", "train_runtime", "train_loss"}


@pytest.mark.parametrize(
    ("code", "settings"),
    [
        ("PrivatePacking", {"packing": True}),
        ("PrivateComparingLoss", {"kind": DPOTrainer, "loss_type": "aot"}),
        ("PrivateScriptKind", {"kind": KTOTrainer}),
    ],
)
def test_a_setting_that_breaks_epsilon_is_refused(tmp_path: Path, code: str, settings: Any) -> None:
    silo = PrivateSilo(tmp_path)
    with pytest.raises(WrongResult) as refused:
        silo.run(lambda: make(**settings))
    assert refused.value.code.name == code
    assert not silo.answers


@pytest.mark.parametrize("name", ["train_dataset", "eval_dataset"])
def test_rows_that_the_script_has_packed_are_refused(tmp_path: Path, name: str) -> None:
    trainer = make()
    setattr(trainer, name, pack_dataset(getattr(trainer, name).select_columns(["input_ids", "labels"]), 128))
    silo = PrivateSilo(tmp_path)
    with pytest.raises(WrongResult) as refused:
        silo.run(lambda: trainer)
    assert refused.value.code.name == "PrivatePacking"
    assert not silo.answers
