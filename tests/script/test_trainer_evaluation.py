"""What the evaluation of Hugging Face's `Trainer` sends: losses by token, callbacks' metrics, and several datasets."""

import math
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import torch
import transformers

import umbel
from umbel import script
from umbel.script.errors import ScriptError
from umbel.script.loop_run import LoopRun
from umbel.script.messages import JobConstants, ScriptTask, Trained, Validated
from umbel.sdk.api import WrongResult
from umbel.sdk.pooled import Pooled

from .played_silo import PlayedSilo

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]  # the frameworks' own warnings

POOLED_LOSS = 7.0
LENGTHS = (3, 4, 30, 5, 19)


class RecordingSilo(PlayedSilo):
    def __init__(self, metrics: list[str]) -> None:
        super().__init__(published=lambda _: POOLED_LOSS)
        self._next = replace(self._next, job=JobConstants(["loss", *metrics]))
        self.task = ScriptTask("initial")
        self.checkpoints = Path("state").absolute()
        self.validations: list[Validated] = []
        self.trainings: list[Trained] = []

    def answer(self, answer: Any, *args: Any) -> None:
        if isinstance(answer, Trained):
            self.trainings.append(answer)
        elif isinstance(answer, Validated):
            self.validations.append(answer)
            answer = Validated(answer.examples, {"loss": math.nan, **answer.metrics})
        super().answer(answer, *args)


class Calls(transformers.TrainerCallback):
    def __init__(self, function: Any) -> None:
        self._function = function

    def on_evaluate(self, args, state, control, metrics, **_):
        self._function(metrics, control)


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(script, "_run", None)


def make_model(kind: str = "causal") -> Any:
    torch.manual_seed(0)
    if kind == "seq2seq":
        size = {"d_model": 8, "d_kv": 4, "d_ff": 8, "num_layers": 1, "num_heads": 1, "decoder_start_token_id": 0}
        return transformers.T5ForConditionalGeneration(transformers.T5Config(vocab_size=9, **size))
    if kind == "gpt2":  # whose trainer counts each row's first label too
        return transformers.GPT2LMHeadModel(transformers.GPT2Config(vocab_size=9, n_embd=8, n_layer=1, n_head=1))
    size = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1}
    size |= {"vocab_size": 9, "initializer_range": 0.5}
    if kind == "masked":
        return transformers.BertForMaskedLM(transformers.BertConfig(**size))
    return transformers.LlamaForCausalLM(transformers.LlamaConfig(**size))


def make_rows(lengths: tuple[int, ...] = LENGTHS) -> list[dict[str, torch.Tensor]]:
    generator = torch.Generator().manual_seed(0)
    rows = []
    for length in lengths:
        tokens, mask = torch.randint(9, (30,), generator=generator), torch.arange(30) < length
        rows.append({"input_ids": tokens, "attention_mask": mask.long(), "labels": tokens.where(mask, -100)})
    return rows


def measure(model: Any, rows: list[dict[str, torch.Tensor]], shift: int = 1) -> torch.Tensor:
    """Returns the loss of each label token, from the logits of one row at a time."""
    losses = []
    for row in rows:
        logits = model.eval()(**{key: value[None] for key, value in row.items()}).logits[0, : 30 - shift].detach()
        labels = row["labels"][shift:]
        losses.append(torch.nn.functional.cross_entropy(logits, labels, reduction="none")[labels != -100])
    return torch.cat(losses)


def train(metrics: list[str], model: Any = None, settings: Any = None, **options: Any) -> tuple[RecordingSilo, Any]:
    silo = RecordingSilo(metrics)
    script._run = LoopRun(silo)
    usual = {"num_train_epochs": 2, "eval_strategy": "epoch", "per_device_eval_batch_size": 2, "save_strategy": "no"}
    arguments = transformers.TrainingArguments("out", use_cpu=True, disable_tqdm=True, **usual | (settings or {}))
    options = {"train_dataset": make_rows(), "eval_dataset": make_rows(), **options}
    trainer = transformers.Trainer(model or make_model(), arguments, **options)
    script.attach(trainer).train()
    return silo, trainer


@pytest.mark.parametrize(
    ("kind", "shift"),
    [
        pytest.param("causal", 1, marks=pytest.mark.essential),
        pytest.param("gpt2", 1, marks=pytest.mark.essential),
        ("seq2seq", 0),
        ("masked", 0),
    ],
)
def test_loss_and_perplexity_are_those_of_all_label_tokens(kind: str, shift: int) -> None:
    silo, trainer = train(["perplexity"], make_model(kind))
    losses = measure(trainer.model, make_rows(), shift)
    examples, sent = silo.validations[-1]
    assert examples == 5
    assert sent == pytest.approx({"loss": losses.mean().item(), "perplexity": losses.mean().exp().item()}, rel=1e-5)
    assert sent["loss"].cells[0] == sent["perplexity"].cells[0] == sum(LENGTHS) - 5 * shift


def test_compute_metrics_gets_all_labels() -> None:
    seen = []
    train([], make_model("gpt2"), compute_metrics=lambda result: seen.append(result.label_ids.tolist()) or {})
    assert seen[-1] == [row["labels"].tolist() for row in make_rows()]


def test_a_smoothed_loss_gives_no_perplexity() -> None:
    silo, _ = train(["perplexity"], settings={"label_smoothing_factor": 0.1})
    assert silo.validations[-1].metrics.keys() == {"loss"}


@pytest.mark.parametrize("key", ["eval_score", "score"])
def test_a_callback_adds_a_metric(key: str) -> None:
    seen = []
    adder = Calls(lambda metrics, _: metrics.update({key: math.exp(-metrics["eval_loss"])}))
    reader = Calls(lambda metrics, _: seen.append(metrics["eval_loss"]))
    callbacks = [transformers.EarlyStoppingCallback(), adder, reader]
    silo, _ = train(["score"], settings={"metric_for_best_model": "loss", "num_train_epochs": 5}, callbacks=callbacks)
    sent = silo.validations[-1].metrics
    assert sent["score"] == math.exp(-sent["loss"])
    assert not isinstance(sent["score"], Pooled)  # so the job accepts it only with `mean: true`
    assert seen == [POOLED_LOSS] * 2  # the own loss falls, but the pooled one has stopped the training


@pytest.mark.parametrize("declared", [[], ["test_loss"], ["perplexity"]])
def test_callbacks_see_pooled_values_if_no_metric_is_awaited(declared: list[str]) -> None:
    seen = []
    train(declared, callbacks=[Calls(lambda metrics, _: seen.append(metrics["eval_loss"]))])
    assert seen == [POOLED_LOSS] * 2


def test_a_stop_by_the_silos_own_values_is_refused() -> None:
    stopper = Calls(lambda _, control: setattr(control, "should_training_stop", True))
    with pytest.raises(WrongResult) as refusal:
        train(["score"], callbacks=[stopper, Calls(lambda metrics, _: metrics.update(eval_score=1.0))])
    assert refusal.value.code.name == "StoppedByOwnMetrics"


@pytest.mark.parametrize("is_reported_later", [False, True])
def test_a_metric_that_never_appears_is_named(is_reported_later: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    silo, _ = train(["perplexity", "bleu"])
    if is_reported_later:
        script.report(5, bleu=0.5)
    messages = []
    monkeypatch.setattr(silo, "send", messages.append)
    script._run.end()
    failures = [(message.code.name, message.text) for message in messages if getattr(message, "code", None)]
    assert failures == ([] if is_reported_later else [("MetricNeverReported", "bleu")])


def test_a_dict_of_datasets_gives_each_loss_and_that_of_all() -> None:
    parts = {"short": make_rows((3, 4, 5)), "long": make_rows((30, 28))}
    seen = []
    callbacks = [Calls(lambda metrics, _: seen.append(metrics["eval_loss"]))]
    silo, trainer = train(["long_loss", "perplexity"], eval_dataset=parts, callbacks=callbacks)
    short, long = (measure(trainer.model, rows) for rows in parts.values())
    loss = torch.cat([short, long]).mean().item()
    examples, sent = silo.validations[-1]
    assert examples == 5
    assert sent == pytest.approx(
        {"loss": loss, "long_loss": long.mean().item(), "perplexity": math.exp(loss)}, rel=1e-5
    )
    assert sent["long_loss"].cells[0] == 29 + 27
    assert seen == [POOLED_LOSS] * 2


def test_plain_numbers_of_a_dict_of_datasets() -> None:
    options = {"eval_dataset": {"a": make_rows((3,)), "b": make_rows((3, 4, 5))}}
    silo, _ = train(["rows"], compute_metrics=lambda result: {"rows": len(result.label_ids)}, **options)
    assert silo.validations[-1].metrics["rows"] == (1 * 1 + 3 * 3) / 4
    with pytest.raises(ScriptError, match="a_rows is a plain number"):
        train(["a_rows"], compute_metrics=lambda result: {"rows": len(result.label_ids)}, **options)
    silo, _ = train(["a_rows"], compute_metrics=lambda result: {"rows": umbel.metrics.mean([2.0])}, **options)
    assert silo.validations[-1].metrics["a_rows"] == 2


@pytest.mark.parametrize("accumulation", [1, 2])
def test_the_training_loss_is_the_mean_of_the_rounds_steps(accumulation: int) -> None:
    settings = {"per_device_train_batch_size": 2, "gradient_accumulation_steps": accumulation, "learning_rate": 0.1}
    silo, trainer = train([], settings=settings | {"logging_strategy": "epoch"})
    logged = [entry["loss"] for entry in trainer.state.log_history if "loss" in entry]
    assert [trained.metrics["loss"] for trained in silo.trainings] == pytest.approx(logged, rel=1e-5)


def test_the_training_loss_of_lightning() -> None:
    import lightning

    class Module(lightning.LightningModule):
        def __init__(self) -> None:
            super().__init__()
            self.bias = torch.nn.Parameter(torch.zeros(()))

        def training_step(self, batch):
            return batch.mean() + self.bias + self.current_epoch

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=0)

    silo = RecordingSilo([])
    script._run = LoopRun(silo)
    trainer = lightning.Trainer(max_epochs=2, accumulate_grad_batches=2, logger=False, enable_checkpointing=False)
    script.attach(trainer).fit(Module(), torch.utils.data.DataLoader(torch.arange(8.0), 2))
    assert [trained.metrics for trained in silo.trainings] == [{"loss": 3.5}, {"loss": 4.5}]


def test_the_training_loss_of_keras(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KERAS_BACKEND", "jax")
    import keras

    silo = RecordingSilo([])
    script._run = LoopRun(silo)
    model = keras.Sequential([keras.Input((1,)), keras.layers.Dense(1)])
    model.compile("sgd", "mse")
    rows = torch.linspace(0, 1, 8)[:, None].numpy()
    history = script.attach(model).fit(rows, rows, batch_size=2, epochs=2, verbose=0).history
    assert [trained.metrics["loss"] for trained in silo.trainings] == pytest.approx(history["loss"])
