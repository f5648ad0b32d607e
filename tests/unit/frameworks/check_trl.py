"""The trainers of TRL in a silo, against the same trainers in a plain script. `test_trl.py` runs this file."""

import copy
from types import SimpleNamespace

import pytest
import torch
from datasets import Dataset, DatasetDict
from peft import LoraConfig, get_peft_model
from tokenizers import Tokenizer, models, pre_tokenizers
from transformers import GPT2Config, GPT2LMHeadModel, PreTrainedTokenizerFast, TrainerCallback
from trl import DPOConfig, DPOTrainer, SFTConfig, SFTTrainer

import umbel
from umbel.sdk.api import WrongResult

from .silo import Silo, Steps, all_done

pytestmark = pytest.mark.filterwarnings("default")

WORDS = Tokenizer(models.WordLevel({word: number for number, word in enumerate("eabcd")}, "e"))
WORDS.pre_tokenizer = pre_tokenizers.Whitespace()
TOKENIZER = PreTrainedTokenizerFast(tokenizer_object=WORDS, eos_token="e", pad_token="e")
ADAPTERS = {"task_type": "CAUSAL_LM", "r": 2, "fan_in_fan_out": True}
SETTINGS = {"per_device_train_batch_size": 2, "optim": "sgd", "learning_rate": 0.5, "use_cpu": True, "bf16": False}
QUIET = {"save_strategy": "no", "report_to": [], "disable_tqdm": True}


@pytest.fixture(autouse=True)
def _in_a_folder_with_a_base_model(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HF_HUB_DISABLE_TELEMETRY", "1")
    torch.manual_seed(0)
    sizes = {"vocab_size": 5, "n_positions": 16, "n_embd": 8, "n_layer": 1, "n_head": 1}
    no_dropout = dict.fromkeys(("resid_pdrop", "embd_pdrop", "attn_pdrop"), 0.0)
    config = GPT2Config(**sizes, **no_dropout, bos_token_id=0, eos_token_id=0, initializer_range=0.3)
    GPT2LMHeadModel(config).save_pretrained("base")


def whole():
    return GPT2LMHeadModel.from_pretrained("base")


def lora():
    """The adapters are not zero, like those of an earlier fine-tuning. So the base model is no right reference."""
    torch.manual_seed(0)
    return get_peft_model(whole(), LoraConfig(**ADAPTERS, init_lora_weights=False))


class Script:
    """All rows are alike, so that their order does not matter."""

    def __init__(self, kind, more=lambda model: {}, **settings):
        self.kind, self.more, self.settings = kind, more, SETTINGS | QUIET | settings
        row = {"text": "a b c d "} if kind is SFTTrainer else {"prompt": "a b ", "chosen": "c c ", "rejected": "d a "}
        self.data = DatasetDict(train=Dataset.from_list([row] * 8), test=Dataset.from_list([row] * 4))

    def trainer(self, model, data, steps):
        arguments = (SFTConfig if self.kind is SFTTrainer else DPOConfig)(max_steps=steps, **self.settings)
        rows = {"train_dataset": data["train"], "eval_dataset": data["test"]}
        return self.kind(model, args=arguments, processing_class=TOKENIZER, **rows, **self.more(model))

    def app(self, network, steps):
        return umbel.transformers.federate(network, lambda m, data: self.trainer(m, data, steps), lambda: self.data)


CASES = {
    "SFT with peft": (lora, Script(SFTTrainer)),
    "SFT with packing": (whole, Script(SFTTrainer, packing=True, max_length=12)),
    "DPO with peft": (lora, Script(DPOTrainer)),
    "DPO with a precomputed reference": (whole, Script(DPOTrainer, precompute_ref_log_probs=True)),
    "DPO with a copy as reference": (whole, Script(DPOTrainer, lambda model: {"ref_model": copy.deepcopy(model)})),
}


@pytest.mark.parametrize("case", CASES)
def test_three_rounds_equal_one_training_of_three_times_the_length(case):
    network, script = CASES[case]
    plain = script.trainer(network(), script.data, 6)
    untrained = plain.evaluate()["eval_loss"]
    plain.train()
    silo = Silo(script.app(network, 2), rounds=3)
    assert [silo.train(), silo.train()] == [all_done(2), all_done(2)]
    silo.app = script.app(network, 2)  # the silo restarts
    assert silo.train() == all_done(2)
    silo.assert_equals(plain.model.state_dict())
    assert silo.evaluate()["loss"] == pytest.approx(plain.evaluate()["eval_loss"])
    assert silo.evaluate()["loss"] < untrained - 0.01


@pytest.mark.parametrize("kind", [SFTTrainer, DPOTrainer])
def test_a_cut_sends_what_the_plain_script_had(kind):
    class AtTwo(TrainerCallback):
        def on_step_end(self, args, state, control, **_):
            control.should_training_stop |= state.global_step == 2

    script = Script(kind)
    plain = script.trainer(lora(), script.data, 6)
    plain.add_callback(AtTwo())
    plain.train()
    silo = Silo(script.app(lora, 6))
    assert silo.train(cut_at=2) == Steps(done=2, planned=6, partial=True)
    assert all("lora_" in name for name in silo.model)
    silo.assert_equals(plain.model.state_dict())


def test_virtual_clients_that_share_a_module_have_the_same_reference():
    script = Script(DPOTrainer)
    silo, other = Silo(script.app(lora, 2)), script.app(lora, 2)
    silo.app.share_with(other)
    silo.train()
    loss = silo.evaluate()["loss"]
    silo.app = other
    assert silo.evaluate()["loss"] == pytest.approx(loss)


FROM_FILE = SimpleNamespace(starts_from_file=True, has_masks=False, secret=0)


@pytest.mark.parametrize("network", [lora, whole])
def test_dpo_cannot_start_from_other_weights_than_its_reference(network):
    tuned = Silo(Script(SFTTrainer).app(network, 1), job=FROM_FILE)
    tuned.model = {name: array + 0.1 for name, array in tuned.model.items()}
    tuned.train()
    silo = Silo(Script(DPOTrainer).app(network, 1), job=FROM_FILE)
    assert [silo.train(), silo.train()] == [all_done(1), all_done(1)], "the file has the factory's weights"
    silo.model, silo.round = tuned.model, 0
    assert silo.evaluate()["loss"] > 0, "an evaluation job compares a trained model with the reference"
    with pytest.raises(WrongResult) as refused:
        silo.train()
    assert refused.value.code.name == "ReferenceModelDiffers"


def test_a_reference_that_follows_the_silos_own_model_is_refused():
    with pytest.raises(WrongResult) as refused:
        Silo(Script(DPOTrainer, sync_ref_model=True).app(whole, 1)).train()
    assert refused.value.code.name == "ReferenceModelMoves"


def test_adapters_that_the_trainer_adds_are_refused():
    script = Script(SFTTrainer, lambda model: {"peft_config": LoraConfig(**ADAPTERS)})
    with pytest.raises(umbel.UmbelError, match="create the adapters and all other layers in the factory"):
        Silo(script.app(whole, 1)).train()
