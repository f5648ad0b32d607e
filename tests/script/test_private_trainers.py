"""Hugging Face's `Trainer` under DP-SGD, in a played silo. `check_private_trl.py` has the trainers of TRL."""

import importlib.util
import math
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import pytest
import torch
from language_models import list_trl_variables
from opacus.accountants.analysis.rdp import compute_rdp
from transformers import EarlyStoppingCallback, Seq2SeqTrainer, Seq2SeqTrainingArguments, Trainer, TrainerCallback
from transformers.trainer_callback import ExportableState

from umbel import script
from umbel.script.messages import LoopReached, Nothing, Trained
from umbel.sdk.api import Unsupported, WrongResult
from umbel.sdk.bounded_counts import BoundedCounts

from .played_silo import assert_equal
from .private_silo import QUIET, ROWS, GradientCheck, Line, PrivateSilo, line_trainer, without_noise

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def squared_error(model: Line, row: Any) -> torch.Tensor:
    return (row["x"] @ model.weight - row["labels"]) ** 2


@pytest.mark.parametrize(("size", "parts"), [(4, 1), (2, 2), (1, 1)])
def test_each_gradient_equals_a_loop_over_single_examples(tmp_path: Path, size: int, parts: int) -> None:
    """The 12 steps cross the end of an epoch, whose last step has fewer parts. Some batches of size 1 are empty."""
    batches = {"per_device_train_batch_size": size, "gradient_accumulation_steps": parts}
    trainer = line_trainer(max_steps=12, eval_steps=4, max_grad_norm=0, **batches)
    check = GradientCheck(trainer, squared_error, clip=2.0, size=size * parts)
    with without_noise():
        PrivateSilo(tmp_path, clip=2.0).run(lambda: trainer)
    assert len(check.errors) == 12
    assert max(check.errors) < 1e-5
    assert set(check.clipped) == {True, False}
    assert 0 in check.sizes or size * parts > 1


def test_the_noise_is_that_of_the_rounds_budget(tmp_path: Path) -> None:
    """Blank rows have no gradient, so a step's gradient is the noise divided by the batch size of 4."""
    model = Line()
    model.weight = torch.nn.Parameter(torch.zeros(20_000))
    rows = [{"x": torch.zeros(20_000), "labels": 0.0}] * 22
    deviations = []

    class Measure(TrainerCallback):
        def on_pre_optimizer_step(self, *_: Any, **__: Any) -> None:
            deviations.append(float(model.weight.grad.std()))

    given = {"model": model, "train_dataset": rows, "eval_dataset": rows[:2], "callbacks": [Measure()]}
    silo = PrivateSilo(tmp_path, clip=0.5)
    silo.run(lambda: line_trainer(given=given, max_grad_norm=0))
    (multiplier,) = {update.noise_multiplier for update in silo.updates}
    (limit,) = silo.privacy.dp_sgd.limits
    cost = compute_rdp(q=4 / 22, noise_multiplier=multiplier, steps=2, orders=float(limit.order))
    assert 0.99 * limit.cost < cost <= limit.cost
    assert deviations == pytest.approx([multiplier * 0.5 / 4] * 6, rel=0.03)
    assert f"2 steps a round, noise multiplier {multiplier:.3g}" in silo.answers[0].noise


@pytest.mark.parametrize("kills", [{"kills": [1, 2, 3]}, {"kills_within": [1, 2, 3]}], ids=["committed", "unsent"])
@pytest.mark.parametrize("rounds", [{}, {"max_steps": -1, "eval_strategy": "epoch"}], ids=["steps", "epochs"])
def test_a_restart_is_exact_and_reads_rows_only_for_a_task(tmp_path: Path, kills: Any, rounds: Any) -> None:
    """Adam's moments carry each round into the next. A repeat of a committed round must compute no gradient."""
    trained_in = []

    def make() -> Any:
        trainer = line_trainer(**rounds)
        hook = lambda model, _: trained_in.append(silo.task.kind) if model.training else None  # noqa: E731
        trainer.model.register_forward_pre_hook(hook)
        return trainer

    silo = whole = PrivateSilo(tmp_path / "whole")
    whole.run(make)
    examples = len(trained_in)
    silo = PrivateSilo(tmp_path / "killed", **kills)
    silo.run(make)
    assert_equal(silo.model, whole.model)
    assert silo.losses == whole.losses
    assert set(trained_in) == {"train"}
    assert len(trained_in) - examples == (1 if "kills" in kills else 2) * examples


def test_a_simulated_restart_is_exact_with_dropout(tmp_path: Path) -> None:
    class Dropping(Line):
        def forward(self, x: torch.Tensor, labels: torch.Tensor) -> dict[str, torch.Tensor]:
            return super().forward(torch.nn.functional.dropout(x, training=self.training), labels)

    whole, killed = PrivateSilo(tmp_path / "whole", clip=20), PrivateSilo(tmp_path / "killed", clip=20, kills=[1])
    for silo in (whole, killed):
        silo.run(lambda: line_trainer(given={"model": Dropping()}))
    assert_equal(killed.model, whole.model)


def test_a_repeated_attempt_gets_the_same_update(tmp_path: Path) -> None:
    class Repeating(PrivateSilo):
        def answer(self, answer: Any, tensors: Any = (), save: Any = None) -> None:
            tensors = list(tensors)
            if isinstance(answer, Trained):
                sent.append(dict(tensors)["weight"].copy())
                if len(sent) % 2:  # the task stays
                    return save()
            return super().answer(answer, tensors, save)

    sent: list[Any] = []
    Repeating(tmp_path).run(line_trainer)
    assert len(sent) == 6
    np.testing.assert_array_equal(sent[::2], sent[1::2])


class StopAt(TrainerCallback):
    def __init__(self, step: int) -> None:
        self._step = step

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        control.should_training_stop |= state.global_step == self._step


def test_neither_a_deadline_nor_a_callback_cuts_a_round_short(tmp_path: Path) -> None:
    silo = PrivateSilo(tmp_path, shares={1: 0.25})
    silo.is_stopped = lambda: True
    silo.run(lambda: line_trainer(given={"callbacks": [StopAt(3)]}))
    assert silo.steps == [(2, 2), (2, 2)]


def test_a_stop_at_the_end_of_an_epoch_waits_for_the_end_of_the_round(tmp_path: Path) -> None:
    """An epoch has 6 steps, so it ends within round 2."""

    class OneEpoch(TrainerCallback):
        def on_epoch_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
            control.should_training_stop = True

    silo = PrivateSilo(tmp_path)
    silo.run(lambda: line_trainer(given={"callbacks": [OneEpoch()]}, max_steps=12, eval_steps=4))
    assert silo.steps == [(4, 4), (4, 4)]


def test_a_callback_that_a_restart_has_restored_cannot_cut_a_round_short(tmp_path: Path) -> None:
    class Saved(StopAt, ExportableState):
        def state(self) -> dict[str, Any]:
            return {"args": {"step": 3}, "attributes": {}}

    silo = PrivateSilo(tmp_path, kills=[1])
    silo.run(lambda: line_trainer(given={"callbacks": [Saved(3)]}))
    assert silo.steps == [(2, 2), (2, 2)]


def test_the_jobs_last_round_ends_a_longer_training(tmp_path: Path) -> None:
    silo = PrivateSilo(tmp_path, total=2)
    trainer = silo.run(line_trainer)
    assert len(silo.updates) == 2
    np.testing.assert_array_equal(trainer.model.weight.detach(), silo.model["weight"])


def test_early_stopping_follows_the_pooled_loss_and_closes_with_that_global_model(tmp_path: Path) -> None:
    silo = PrivateSilo(tmp_path, published=lambda round_: round_)
    best = {"save_strategy": "steps", "save_steps": 2, "load_best_model_at_end": True}
    silo.run(lambda: line_trainer(given={"callbacks": [EarlyStoppingCallback(1)]}, **best))
    assert [update.closing and update.closing.best_round for update in silo.updates] == [None, None, 1]
    assert_equal(silo.model, silo.models[0])


def test_callbacks_see_only_noisy_and_pooled_values(tmp_path: Path) -> None:
    seen: list[dict[str, float]] = []

    class Tracker(TrainerCallback):
        def on_log(self, *_: Any, logs: Any, **__: Any) -> None:
            seen.append(dict(logs))

        def on_evaluate(self, *_: Any, metrics: Any, **__: Any) -> None:
            seen.append(dict(metrics))

        on_predict = on_evaluate

    def main() -> Any:
        trainer = script.attach(line_trainer(given=given, logging_steps=1))
        assert trainer.evaluate()["eval_exact"] == 1
        trainer.train()
        assert trainer.evaluate(ROWS[5:])["eval_exact"] == 1
        assert trainer.predict(ROWS).metrics["test_exact"] == 1
        return trainer

    given = {"callbacks": [Tracker()], "compute_metrics": lambda _: {"exact": 1.0}}
    silo = PrivateSilo(tmp_path, published=lambda round_: 10.0 + round_)
    trainer = silo.run_script(main)
    for entries in (seen, trainer.state.log_history):
        names = {name for entry in entries for name, value in entry.items() if not math.isnan(value)}
        assert names - {"step"} == {"epoch", "learning_rate", "grad_norm", "train_runtime", "eval_loss"}
        assert {entry["eval_loss"] for entry in entries if "eval_loss" in entry} == {11.0, 12.0, 13.0}
    assert not any(update.metrics for update in silo.updates)


@pytest.mark.parametrize("when", ["in each round", "after the training", "in a test silo"])
def test_each_held_out_example_counts_at_most_the_range(tmp_path: Path, when: str, monkeypatch: Any) -> None:
    rows = [*ROWS[:4], {"x": torch.ones(3), "labels": torch.tensor(1000.0)}]
    silo = PrivateSilo(tmp_path, total=3)
    if when == "in a test silo":
        monkeypatch.setattr(script, "_role", "Evaluate")
        silo = PrivateSilo(tmp_path, total=1, kind="evaluate")
    strategy = "no" if when == "after the training" else "steps"
    silo.run(
        lambda: line_trainer(given={"eval_dataset": rows}, eval_strategy=strategy), lambda it: it.evaluate(), steps=2
    )
    weight = silo.model["weight"]
    errors = [min(20.0, float(row["x"].numpy() @ weight - float(row["labels"])) ** 2) for row in rows]
    examples, metrics = silo.validations[-1]
    assert isinstance(metrics["loss"], BoundedCounts)
    assert (examples, metrics["loss"].shares[0]) == (5, pytest.approx(np.mean(errors) / 20, rel=1e-5))


def read_loss(silo: PrivateSilo) -> float:
    return float(silo.validations[-1].metrics["loss"].shares[0] * 20)


def measure_loss(silo: PrivateSilo) -> float:
    """That of the last model on the held-out rows of `line_trainer`."""
    return float(np.mean([(row["x"].numpy() @ silo.model["weight"] - float(row["labels"])) ** 2 for row in ROWS[:5]]))


def test_drop_last_drops_no_held_out_example(tmp_path: Path) -> None:
    silo = PrivateSilo(tmp_path)
    assert silo.run(lambda: line_trainer(dataloader_drop_last=True)).args.dataloader_drop_last
    assert read_loss(silo) == pytest.approx(measure_loss(silo), rel=1e-5)


def test_no_workers_are_started_for_single_held_out_examples(tmp_path: Path) -> None:
    def collate(rows: Any) -> Any:
        assert torch.utils.data.get_worker_info() is None
        return torch.utils.data.default_collate(rows)

    silo = PrivateSilo(tmp_path, total=1, kind="evaluate")
    workers = {"dataloader_num_workers": 1, "dataloader_prefetch_factor": 2, "dataloader_persistent_workers": True}
    with mock.patch.object(script, "_role", "Evaluate"):
        silo.run(lambda: line_trainer(given={"data_collator": collate}, **workers))
    assert read_loss(silo) == pytest.approx(measure_loss(silo), rel=1e-5)


def test_a_collator_may_draw_random_labels(tmp_path: Path) -> None:
    """As that of a masked language model does."""

    def collate(rows: Any) -> Any:
        return torch.utils.data.default_collate(rows) | {"labels": 2 * torch.randn(len(rows))}

    silo = PrivateSilo(tmp_path)
    silo.run(lambda: line_trainer(given={"data_collator": collate}))
    assert len(silo.validations) == 3


def test_a_model_from_model_init_is_evaluated_after_the_training(tmp_path: Path) -> None:
    silo = PrivateSilo(tmp_path, total=3)
    given = {"model": None, "model_init": lambda: Line()}
    silo.run(lambda: line_trainer(given=given, eval_strategy="no"), lambda trainer: trainer.evaluate(), steps=2)
    assert read_loss(silo) == pytest.approx(measure_loss(silo), rel=1e-5)


def test_evaluate_takes_the_options_of_a_seq2seq_trainer(tmp_path: Path) -> None:
    arguments = Seq2SeqTrainingArguments("out", num_train_epochs=1, **QUIET)
    trainer = Seq2SeqTrainer(Line(), arguments, train_dataset=ROWS, eval_dataset=ROWS[:5])
    silo = PrivateSilo(tmp_path, total=1)
    silo.run(lambda: trainer, lambda trainer: trainer.evaluate(num_beams=2))
    assert read_loss(silo) == pytest.approx(measure_loss(silo), rel=1e-5)


def change_weights(trainer: Any) -> None:
    trainer.model.weight.data += 1


@pytest.mark.parametrize("has_masks", [False, True])
def test_weights_from_after_the_training_stay_in_the_silo(tmp_path: Path, has_masks: bool) -> None:
    silo = PrivateSilo(tmp_path, has_masks=has_masks)
    silo.run(line_trainer, change_weights)
    assert not any(update.closing for update in silo.updates)


@pytest.mark.parametrize(
    "is_unsent",
    [
        lambda trainer: change_weights(trainer) or script.exchange() is False,
        lambda trainer: math.isnan(script.report(5, loss=0.25)["loss"]),
    ],
    ids=["exchange", "report"],
)
def test_the_scripts_own_results_are_never_sent_and_do_not_cost_the_model(tmp_path: Path, is_unsent: Any) -> None:
    silo = PrivateSilo(tmp_path)
    results = []
    with mock.patch.object(silo, "send", wraps=silo.send) as send:
        silo.run(line_trainer, lambda trainer: results.append(is_unsent(trainer)))
    assert results == [True]
    assert (len(silo.updates), len(silo.validations)) == (3, 3)
    send.assert_called_with(Nothing(ended=True, late_report=True))


def test_an_exchange_of_an_earlier_global_model_is_a_closing_round(tmp_path: Path) -> None:
    def go_back(trainer: Any) -> None:
        trainer.model.weight.data.copy_(torch.tensor(silo.models[0]["weight"]))
        assert script.exchange()

    silo = PrivateSilo(tmp_path)
    silo.run(line_trainer, go_back)
    assert silo.updates[-1].closing
    assert_equal(silo.model, silo.models[0])


def test_a_report_during_the_training_is_refused_at_once(tmp_path: Path) -> None:
    class Report(TrainerCallback):
        def on_step_end(self, *_: Any, **__: Any) -> None:
            script.report(5, loss=0.25)

    silo = PrivateSilo(tmp_path)
    with pytest.raises(WrongResult) as refused:
        silo.run(lambda: line_trainer(given={"callbacks": [Report()]}))
    assert (refused.value.code.name, silo.updates) == ("PrivateOwnMetrics", [])


def test_a_callback_cannot_put_data_into_the_weights(tmp_path: Path) -> None:
    class Write(TrainerCallback):
        def on_step_end(self, *_: Any, model: Any, **__: Any) -> None:
            model.weight.data.copy_(ROWS[0]["x"])

    silo = PrivateSilo(tmp_path)
    with pytest.raises(Unsupported, match="'weight' changed outside an optimizer's step"):
        silo.run(lambda: line_trainer(given={"callbacks": [Write()]}))
    assert not silo.updates


class Words(Line):
    """Reading the last word shortens its vector, which would show that some row has that word."""

    def __init__(self, *, is_trained: bool) -> None:
        super().__init__()
        self.words = torch.nn.Parameter(torch.tensor([[0.5, 0, 0], [3, 0, 0]]), requires_grad=is_trained)

    def forward(self, x: torch.Tensor, labels: torch.Tensor) -> dict[str, torch.Tensor]:
        return super().forward(torch.nn.functional.embedding(x, self.words, max_norm=1), labels)


@pytest.mark.essential
@pytest.mark.parametrize("by_callback", [False, True], ids=["frozen before attach", "frozen by a callback"])
def test_data_cannot_change_a_frozen_weight_that_is_sent(tmp_path: Path, by_callback: bool) -> None:
    class Freeze(TrainerCallback):
        def on_train_begin(self, *_: Any, model: Any, **__: Any) -> None:
            model.words.requires_grad_(False)

    def make(word: int) -> Any:
        rows = [{"x": it, "labels": 1.0} for it in (0, 0, 0, word)]  # each step samples all four
        given = {"model": Words(is_trained=by_callback), "train_dataset": rows, "eval_dataset": rows[:2]}
        return line_trainer(given=given | {"callbacks": [Freeze()]})

    silo = PrivateSilo(tmp_path / "unchanged")
    silo.run(lambda: make(0))
    assert [model["words"][1, 0] for model in silo.models] == [3, 3, 3]
    silo = PrivateSilo(tmp_path / "changed")
    with pytest.raises(Unsupported, match="'words' changed outside an optimizer's step"):
        silo.run(lambda: make(1))
    assert not silo.updates


class Stream(torch.utils.data.IterableDataset):
    def __iter__(self) -> Any:
        return iter(ROWS)


def overriding(method: str) -> Any:
    return line_trainer(type("Own", (Trainer,), {method: lambda *args: getattr(Trainer, method)(*args)}))


def with_setting(**values: Any) -> Any:
    """For settings that a CPU, or a missing package, would already refuse."""
    trainer = line_trainer()
    vars(trainer.args).update(values)
    return trainer


def with_optimizer(make: Callable[[Any], Any], *, used: bool = False, plateau: bool = False) -> Any:
    model = Line()
    optimizer = make(model.parameters())
    if used:
        squared_error(model, ROWS[0]).backward()
        optimizer.step()
    scheduler = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer) if plateau else None
    return line_trainer(given={"model": model, "optimizers": (optimizer, scheduler)})


def with_model(change: Callable[[Line], object]) -> Any:
    model = Line()
    change(model)
    return line_trainer(given={"model": model})


def train(make: Callable[[], Any], *arguments: Any, **attach: Any) -> Callable[[], object]:
    return lambda: script.attach(make(), **attach).train(*arguments)


class SeededCollator:
    seed = 0

    def __call__(self, rows: Any) -> Any:
        return rows


REFUSED = [
    ("Packing", train(lambda: with_setting(packing=True))),
    ("Packing", train(lambda: with_setting(eval_packing=True))),
    ("Stream", train(lambda: line_trainer(given={"train_dataset": Stream()}))),
    ("Stream", train(lambda: line_trainer(given={"eval_dataset": Stream()}))),
    ("SeveralDatasets", train(lambda: line_trainer(given={"eval_dataset": {"a": ROWS, "b": ROWS}}))),
    ("OwnMethod", train(lambda: overriding("training_step"))),
    ("OwnMethod", train(lambda: overriding("get_train_dataloader"))),
    ("OwnMethod", train(lambda: overriding("_get_train_sampler"))),
    ("Sampler", train(lambda: line_trainer(train_sampling_strategy="group_by_length"))),
    ("CollatorSeed", train(lambda: line_trainer(given={"data_collator": SeededCollator()}))),
    ("ComparingLoss", train(lambda: with_setting(loss_type=["sigmoid", "aot"]))),
    ("Fp16", train(lambda: with_setting(fp16=True))),
    ("AutoBatchSize", train(lambda: line_trainer(auto_find_batch_size=True))),
    ("Plateau", train(lambda: line_trainer(lr_scheduler_type="reduce_lr_on_plateau"))),
    ("Plateau", train(lambda: with_optimizer(torch.optim.Adam, plateau=True))),
    ("Optimizer", train(lambda: line_trainer(optim="lomo"))),
    ("Optimizer", train(lambda: line_trainer(optim="galore_adamw_layerwise"))),
    ("Optimizer", train(lambda: with_optimizer(torch.optim.LBFGS))),
    ("Optimizer", train(lambda: with_model(lambda model: model.weight.register_post_accumulate_grad_hook(print)))),
    ("UsedOptimizer", train(lambda: with_optimizer(torch.optim.Adam, used=True))),
    ("OwnCheckpoint", train(line_trainer, "out/checkpoint-2")),
    ("Ranks", train(lambda: with_setting(_n_gpu=2))),
    ("Layer", train(lambda: with_model(lambda model: model.add_module("norm", torch.nn.BatchNorm1d(3))))),
    ("DeclaredCount", train(line_trainer, examples=500)),
    ("DeclaredCount", train(line_trainer, held_out=500)),
    ("MonitoredMetric", train(lambda: line_trainer(metric_for_best_model="f1"))),
    ("ScriptKind", lambda: list(script.rounds(range(2), Line(), examples=22))),
    ("ScriptKind", lambda: script.attach(type("Trainer", (), {"__module__": "lightning.pytorch"})())),
    ("ScriptKind", lambda: script.attach(type("Trainer", (), {"__module__": "keras.src"})())),
]


def assert_refused_before_joining(silo: PrivateSilo, main: Callable[[], object], code: str) -> None:
    """A silo joins with the script's first answer, and its ledger is debited after that."""
    with pytest.raises(WrongResult) as refused:
        silo.run_script(main)
    assert refused.value.code.name == code
    assert not silo.answers


@pytest.mark.parametrize(("code", "main"), REFUSED, ids=[code for code, _ in REFUSED])
def test_a_setting_that_breaks_epsilon_is_refused(tmp_path: Path, code: str, main: Any) -> None:
    assert_refused_before_joining(PrivateSilo(tmp_path), main, f"Private{code}")


def test_several_ranks_are_refused(tmp_path: Path) -> None:
    silo = PrivateSilo(tmp_path)
    silo.ranks = 2
    assert_refused_before_joining(silo, train(line_trainer), "PrivateRanks")


def test_a_perplexity_with_a_range_is_refused(tmp_path: Path) -> None:
    silo = PrivateSilo(tmp_path)
    silo.privacy.dp_sgd.metrics = {"perplexity": (1.0, 100.0)}
    assert_refused_before_joining(silo, train(line_trainer), "PrivatePerplexity")


def test_a_missing_accountant_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    find_spec = importlib.util.find_spec
    monkeypatch.setattr(importlib.util, "find_spec", lambda name: None if name == "opacus" else find_spec(name))
    assert_refused_before_joining(PrivateSilo(tmp_path), train(line_trainer), "PrivateNoOpacus")


def test_a_loss_that_compares_examples_is_refused_on_the_sample(tmp_path: Path) -> None:
    class Ranking(Trainer):
        def compute_loss(self, model: Any, inputs: Any, **_: Any) -> torch.Tensor:
            return -model(**inputs)["logits"].log_softmax(0)[inputs["labels"].argmax()]

    silo = PrivateSilo(tmp_path)
    silo.reads_sample = True
    assert_refused_before_joining(silo, train(lambda: line_trainer(Ranking)), "LossComparesExamples")


def test_a_new_optimizer_with_a_state_is_accepted(tmp_path: Path) -> None:
    silo = PrivateSilo(tmp_path)
    silo.run(lambda: with_optimizer(torch.optim.Adagrad), examples=22)
    assert isinstance(silo.answers[0], LoopReached)
    assert len(silo.updates) == 3


@pytest.mark.process
def test_the_trainers_of_trl(tmp_path: Path) -> None:
    """TRL's packages are installed apart from the others, so its checks run in a process of their own."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment |= {**list_trl_variables(tmp_path / "cache"), "OMP_NUM_THREADS": "1"}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path / 'in'}"]
    checks = Path(__file__).with_name("check_private_trl.py")
    ended = subprocess.run([*command, checks], env=environment, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stdout + ended.stderr
