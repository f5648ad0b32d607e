"""A private trainer's groups of texts: they give the gradients of single texts, and no text affects another."""

from types import SimpleNamespace
from typing import Any
from unittest import mock

import numpy as np
import peft
import pytest
import torch
import transformers
from torch.nn.functional import cross_entropy

from umbel.core.example_dp import make_dp_sgd_settings
from umbel.frameworks.torch.dp_sgd.random_source import RandomSource
from umbel.privacy.noise import Noise
from umbel.privacy.terms import NoiseTerms
from umbel.script.privacy import ScriptPrivacy
from umbel.script.trainers.private_backbone import BatchedBackbone
from umbel.script.trainers.private_steps import PrivateSteps
from umbel.script.trainers.run import RunState

from .clipped_rows import record_clipped_rows

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

CLIP, BATCH, POISON = 0.5, 3, 7
SIZES = {"vocab_size": 32, "hidden_size": 64, "intermediate_size": 64, "num_hidden_layers": 2, "num_attention_heads": 2}
SIZES |= {"max_position_embeddings": 128, "pad_token_id": 0, "initializer_range": 0.1}
RANDOM = np.random.default_rng(0)
# With batches of 3, a group has 3 + 2·√3 ≈ 7 rows. Eight texts are padded to 64 tokens, and so need two groups.
TEXTS = [RANDOM.integers(8, 32, length).tolist() for length in (9, 64, 30, 2, 17, 40, 33, 50, 65, 100)]
TEXTS[2][5] = 0  # the padding token, whose vector is not trained
TOO_LONG = RANDOM.integers(8, 32, 130).tolist()
POISONED = [9, POISON, 9]


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    torch.manual_seed(0)


def with_lora(model, **options):
    return peft.get_peft_model(
        model, peft.LoraConfig(r=4, target_modules="all-linear", init_lora_weights=False, **options)
    )


def llama(**options):
    return transformers.LlamaForCausalLM(transformers.LlamaConfig(**SIZES, num_key_value_heads=1, **options))


def bert():
    dropouts = {"hidden_dropout_prob": 0.0, "attention_probs_dropout_prob": 0.0}
    return transformers.BertForSequenceClassification(transformers.BertConfig(**SIZES, **dropouts))


def make_trainer(model, device, texts, kind=transformers.Trainer, **settings):
    """Returns a trainer as it is during `train`."""
    classifies = "Classification" in type(model).__name__
    rows = [{"input_ids": text, "labels": len(text) % 2 if classifies else text} for text in texts]
    arguments = transformers.TrainingArguments(
        "out", per_device_train_batch_size=BATCH, use_cpu=device == "cpu", **settings
    )
    trainer = kind(model, arguments, train_dataset=rows, data_collator=transformers.default_data_collator)
    trainer.accelerator.prepare_model(trainer.model).train()
    return trainer


def make_steps(trainer):
    settings = make_dp_sgd_settings(Noise(NoiseTerms("Example", 8.0, 1e-5, CLIP, 1, 0)), {})
    run: Any = SimpleNamespace(
        state=RunState.TRAINING, privacy=ScriptPrivacy(settings, "a", 0), reads_sample=False, round_steps=1
    )
    trainer.state.max_steps = 1
    return PrivateSteps(run, trainer)


def take_step(trainer, steps, sampled):
    """Returns the sum of a step without noise on these rows, and the record of its examples."""
    source = RandomSource(
        lambda count: 1.0 - np.isin(np.arange(count), sampled),
        lambda shape, _, dtype, device: torch.zeros(shape, dtype=dtype, device=device),
        secret=False,
    )
    with mock.patch.object(RandomSource, "of", return_value=source), steps.attached(), record_clipped_rows() as rows:
        steps.begin_round(1, 1)
        trainer.training_step(trainer.model)
    return BATCH * take_gradient(trainer.model), rows


def take_gradient(model):
    gradient = torch.cat([p.grad.flatten() for p in model.parameters() if p.requires_grad]).double().cpu()
    model.zero_grad()
    return gradient


def clip_alone(model, text):
    """The clipped gradient of one unpadded text, by plain autograd."""
    ids = torch.tensor([text], device=model.device)
    logits = model(input_ids=ids).logits[0].float()
    loss = cross_entropy(logits[:-1], ids[0, 1:]) if logits.dim() == 2 else -logits.log_softmax(0)[len(text) % 2]
    loss.backward()
    gradient = take_gradient(model)
    return gradient * min(1, CLIP / gradient.norm())


def with_checkpointing():
    model = with_lora(llama())
    model.activation_checkpointing_enable()
    return model


MODELS = {
    "LoRA": with_checkpointing,
    "LoRA, eager attention": lambda: with_lora(llama(attn_implementation="eager")),
    "all weights, tied": lambda: llama(tie_word_embeddings=True),
    "BERT": bert,
    "a sliding window": lambda: with_lora(
        transformers.MistralForCausalLM(transformers.MistralConfig(**SIZES, num_key_value_heads=1, sliding_window=8))
    ),
}


def test_an_example_that_the_collator_makes_two_rows_is_not_grouped(gpu):
    trainer = make_trainer(with_lora(llama()), gpu, TEXTS)
    collate = trainer.data_collator
    trainer.data_collator = lambda rows: collate(rows * 2 if rows[0]["input_ids"] == TEXTS[4] else rows)
    total, rows = take_step(trainer, make_steps(trainer), [0, 2, 4])
    assert rows.sizes == [1, 2]
    expected = sum(clip_alone(trainer.model, TEXTS[index]) for index in (0, 2, 4))
    assert (total - expected).norm() < 1e-4 * expected.norm()


@pytest.mark.parametrize("name", MODELS)
def test_groups_give_the_clipped_gradients_of_single_texts(gpu, name):
    texts = TEXTS if name == "BERT" else [*TEXTS, TOO_LONG]
    trainer = make_trainer(MODELS[name](), gpu, texts)
    steps = make_steps(trainer)
    assert steps.describe().endswith("texts of up to 128 tokens are computed in groups of up to 7")
    total, rows = take_step(trainer, steps, range(len(texts)))
    assert rows.sizes == [1] * (len(texts) - len(TEXTS)) + [7, 1, 2]
    expected = sum(clip_alone(trainer.model, text) for text in texts)
    assert (total - expected).norm() < 1e-4 * expected.norm()


def test_groups_in_bfloat16_come_near_single_texts(gpu):
    trainer = make_trainer(with_lora(llama().bfloat16()), gpu, TEXTS, bf16=True)
    total, _ = take_step(trainer, make_steps(trainer), range(len(TEXTS)))
    expected = sum(clip_alone(trainer.model, text) for text in TEXTS)
    assert (total - expected).norm() < 0.03 * expected.norm()


def poison(_, inputs, output):
    return output.masked_fill((inputs[0] == POISON)[..., None], torch.nan)


def mix_rows_and_padding(_, inputs, output):
    return output + output.mean((0, 1))


@pytest.mark.parametrize("mixes", [False, True], ids=["an ordinary model", "a model that mixes rows and padding"])
@pytest.mark.parametrize("half", [False, True], ids=["float32", "bfloat16"])
def test_no_text_changes_another_texts_clipped_gradient(gpu, half, mixes):
    texts = [*TEXTS, POISONED]
    trainer = make_trainer(with_lora(llama().bfloat16() if half else llama()), gpu, texts, bf16=half)
    steps = make_steps(trainer)
    assert "in groups" in steps.describe()
    # The hooks come after the trial, as if the model had hidden from it.
    for hook in [poison, mix_rows_and_padding][: 1 + mixes]:
        trainer.model.get_input_embeddings().register_forward_hook(hook)

    def clip(sampled):
        total, rows = take_step(trainer, steps, sampled)
        assert total.isfinite().all()
        assert set(rows.sizes) == {7} or not half
        torch.testing.assert_close(total, sum(rows.gradients).double(), atol=1e-6, rtol=1e-4)
        order = sorted(sampled, key=lambda row: len(texts[row]) > 64)  # each step begins with a short text
        return dict(zip(order, rows.gradients, strict=True))

    before = clip([1, 2, 3, 4, 8])
    neighbors = {
        "replaced": [0, 2, 3, 4, 8],
        "removed": [2, 3, 4, 8],
        "many more": range(10),
        "NaN": [1, 2, 3, 4, 8, 10],
    }
    for name, sampled in neighbors.items():
        after = clip(list(sampled))
        for row in before.keys() & after.keys():
            assert 0 < before[row].norm() <= CLIP * 1.000001
            assert (after[row] - before[row]).norm() <= (0 if half else 1e-5 * CLIP), (name, row)
    assert not after[10].any()


def test_each_text_has_its_own_dropout(gpu):
    trainer = make_trainer(with_lora(llama(attention_dropout=0.2), lora_dropout=0.2), gpu, [TEXTS[2][:] for _ in "abc"])
    _, rows = take_step(trainer, make_steps(trainer), [0, 1])
    assert rows.sizes == [2]
    assert (rows.gradients[0] - rows.gradients[1]).norm() > 0.05 * CLIP


def test_a_text_whose_call_was_not_anticipated_is_computed_alone(gpu):
    def reverse_short_texts(_, args, kwargs):
        is_short = kwargs["input_ids"].shape[1] < 20
        return args, kwargs | ({"input_ids": kwargs["input_ids"].flip(1)} if is_short else {})

    trainer = make_trainer(with_lora(llama()), gpu, TEXTS)
    trainer.model.get_base_model().model.register_forward_pre_hook(reverse_short_texts, with_kwargs=True)
    total, rows = take_step(trainer, make_steps(trainer), range(len(TEXTS)))
    assert rows.sizes == [7, 1, 2]
    expected = sum(clip_alone(trainer.model, text) for text in TEXTS)
    assert (total - expected).norm() < 1e-4 * expected.norm()


def hooked(hook):
    model = with_lora(llama())
    model.get_input_embeddings().register_forward_hook(hook)
    return model


class OwnLoss(transformers.Trainer):
    def compute_loss(self, model, inputs, **_):
        return model(**inputs).loss


@pytest.mark.parametrize(
    ("make", "settings", "reason"),
    [
        (lambda: hooked(mix_rows_and_padding), {}, "the model reads its padding"),
        (lambda: hooked(lambda _, ids, out: out * (ids[0].max().item() > 0)), {}, "vmap cannot run the model"),
        (lambda: hooked(lambda _, ids, out: out * out.shape[1] / 64), {}, "the model's gradients in a group differ"),
        (llama, {"kind": OwnLoss}, "compute_loss is not that of Trainer"),
        (llama, {"neftune_noise_alpha": 5}, "NEFTune"),
    ],
    ids=["reads padding", "reads values", "reads the length", "own loss", "NEFTune"],
)
def test_a_model_that_cannot_be_batched_takes_single_texts_and_says_why(gpu, make, settings, reason):
    trainer = make_trainer(make(), gpu, TEXTS[:3], **settings)
    steps = make_steps(trainer)
    assert f"one example at a time, since {reason}" in steps.describe()
    total, rows = take_step(trainer, steps, range(3))
    assert rows.sizes == [1, 1, 1]
    expected = sum(clip_alone(trainer.model, text) for text in TEXTS[:3])
    assert (total - expected).norm() < 1e-4 * expected.norm()


def test_a_layer_that_is_thawed_between_rounds_gets_its_gradient(gpu):
    trainer = make_trainer(bert(), gpu, TEXTS)
    trainer.model.bert.embeddings.requires_grad_(False)
    steps = make_steps(trainer)
    take_step(trainer, steps, range(3))
    trainer.model.requires_grad_(True)
    total, rows = take_step(trainer, steps, range(3))
    assert max(rows.sizes) > 1
    expected = sum(clip_alone(trainer.model, text) for text in TEXTS[:3])
    assert (total - expected).norm() < 1e-4 * expected.norm()


@pytest.mark.parametrize(
    ("kind", "settings", "path"),
    [
        ("Roberta", {"max_position_embeddings": 128, "vocab_size": 5000}, "texts of up to 64 tokens"),
        ("GPT2", {"pad_token_id": SIZES["vocab_size"]}, "texts of up to 128 tokens"),
        ("BigBird", {}, "one example at a time, since the model's attention is block-sparse"),
    ],
)
def test_the_trials_neither_index_beyond_a_table_nor_change_the_model(gpu, kind, settings, path):
    config = getattr(transformers, f"{kind}Config")(**SIZES | settings)
    model = getattr(transformers, f"{kind}ForSequenceClassification")(config)
    assert path in make_steps(make_trainer(model, gpu, TEXTS)).describe()


def test_the_path_is_chosen_without_a_private_row(gpu):
    trainer = make_trainer(with_lora(llama()), gpu, TEXTS)
    with mock.patch.object(trainer, "data_collator", side_effect=AssertionError("a row was read")):
        assert "in groups" in make_steps(trainer).describe()


def test_a_full_gpu_is_no_reason_to_take_single_texts(gpu):
    steps = make_steps(make_trainer(with_lora(llama()), gpu, TEXTS))
    full = mock.patch.object(BatchedBackbone, "run", side_effect=torch.OutOfMemoryError("CUDA out of memory."))
    with full, pytest.raises(torch.OutOfMemoryError):
        steps.describe()
