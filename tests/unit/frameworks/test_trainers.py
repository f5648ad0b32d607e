"""The trainers of Hugging Face and Lightning in a silo, against the same trainers in a plain script."""

import copy
import subprocess
import sys

import numpy as np
import pytest
import torch
from contexts import make_context
from safetensors.numpy import save_file
from torch.utils.data import DataLoader, random_split

import umbel
from umbel.privacy.dp_sgd import DpSgd
from umbel.privacy.rdp_accountant import Allowance
from umbel.sdk.api import Unsupported
from umbel.sdk.gradient_additions import GradientAdditions
from umbel.sdk.pooled import Pooled

from .silo import Silo, Steps, all_done, child_environment, unused

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

ROWS = [{"labels": torch.tensor(3.0), "row": row} for row in range(16)]  # alike, so that their order does not matter


class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.w = torch.nn.Parameter(torch.zeros(1))
        self.rows = []

    def forward(self, labels, row):
        self.rows += row.tolist()
        return {"loss": ((self.w - labels) ** 2).mean() / 2}


class HuggingFace:
    """Like `Lightning`: four steps an epoch, of two batches each, with a learning rate that falls from 0.1 to 0."""

    module = Net

    def trainer(self, model, data=(ROWS, ROWS), epochs=1, steps=-1, callbacks=None, **more):
        from transformers import Trainer, TrainingArguments

        length = {"num_train_epochs": epochs, "max_steps": steps}
        batches = {"per_device_train_batch_size": 2, "gradient_accumulation_steps": 2}
        sgd = {"optim": "sgd", "learning_rate": 0.1, "max_grad_norm": 0}
        arguments = TrainingArguments(
            save_strategy="no", report_to=[], use_cpu=True, **length, **batches, **sgd, **more
        )
        return Trainer(model, arguments, train_dataset=data[0], eval_dataset=data[1], callbacks=callbacks)

    def train(self, model, data=ROWS, **more):
        return self.trainer(model, (data, None), **more).train()

    def adapter(self, model, **more):
        return umbel.transformers.federate(model, lambda m, data: self.trainer(m, data, **more), lambda: (ROWS, ROWS))

    def inside_torch(self, model):
        return umbel.torch.federate(model, self.train, lambda m, _: self.trainer(m).evaluate(), lambda: (ROWS, ROWS))

    def stopping(self):
        from transformers import TrainerCallback

        class AtThree(TrainerCallback):
            def on_step_end(self, args, state, control, **_):
                control.should_training_stop |= state.global_step == 3

        return AtThree()


class Lightning:
    loaders = DataLoader(ROWS, 2, shuffle=True), DataLoader(ROWS, 2)

    def __init__(self, name="lightning.pytorch"):
        self.package = __import__(name, fromlist=["Trainer"])

    def module(self):
        class Lit(Net, self.package.LightningModule):
            def training_step(self, batch):
                self.log("train_loss", loss := self(**batch)["loss"], on_epoch=True)
                return loss

            def validation_step(self, batch):
                self.log("val/loss", ((self.w - batch["labels"]) ** 2).mean() / 2)

            def configure_optimizers(self):
                optimizer = torch.optim.SGD(self.parameters(), lr=0.1)
                falling = torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, self.trainer.estimated_stepping_batches)
                return [optimizer], [{"scheduler": falling, "interval": "step"}]

        return Lit()

    def trainer(self, epochs=1, steps=-1, **more):
        quiet = dict.fromkeys(("logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary"), False)
        length = {"max_steps": steps} if steps > 0 else {"max_epochs": epochs}
        return self.package.Trainer(accelerator="cpu", accumulate_grad_batches=2, **length, **quiet, **more)

    def train(self, model, data=loaders[0], **more):
        self.trainer(**more).fit(model, data)

    def adapter(self, model, data=loaders, **more):
        return umbel.lightning.federate(model, lambda: self.trainer(**more), lambda: data)

    def inside_torch(self, model, train=None):
        return umbel.torch.federate(
            model, train or self.train, lambda m, b: self.trainer().validate(m, b), lambda: self.loaders
        )

    def stopping(self):
        class AtThree(self.package.Callback):
            def on_train_batch_end(self, trainer, *_):
                trainer.should_stop |= trainer.global_step == 3

        return AtThree()


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(params=[HuggingFace, Lightning])
def stack(request):
    return request.param()


def by_hand(done, total, mu=0.0, correction=0.0):
    """Returns w after ``done`` steps of SGD on (w − 3)² / 2, with a rate that falls to 0 over ``total`` steps."""
    w = 0.0
    for step in range(done):
        w -= 0.1 * (1 - step / total) * (w - 3 + mu * w + correction)
    return pytest.approx(w, abs=1e-6)


@pytest.mark.parametrize(("unit", "length", "steps"), [("epochs", 2, 8), ("steps", 3, 3), ("steps", 6, 6)])
def test_three_rounds_equal_one_training_of_three_times_the_length(stack, unit, length, steps):
    silo = Silo(stack.adapter(stack.module, **{unit: length}), rounds=3)
    for rounds in (1, 2, 3):
        assert silo.train() == all_done(steps)
        assert silo.model["w"].item() == by_hand(rounds * steps, 3 * steps)
        assert silo.evaluate() == {"loss": pytest.approx((silo.model["w"].item() - 3) ** 2 / 2)}
        assert (list(silo.metrics), silo.notices) == (["loss"], [])
    stack.train(plain := stack.module(), **{unit: 3 * length})
    silo.assert_equals(plain.state_dict())


def test_a_trainer_inside_the_torch_adapter_equals_the_plain_script(stack):
    silo, plain = Silo(stack.inside_torch(stack.module), rounds=3), stack.module()
    for _ in range(3):
        assert silo.train() == all_done(4)
        stack.train(plain)
        silo.assert_equals(plain.state_dict())
        assert silo.evaluate()["loss"] == pytest.approx((plain.w.item() - 3) ** 2 / 2)


@pytest.mark.parametrize("way", ["adapter", "inside_torch"])
@pytest.mark.parametrize("cut", [1, 3, 4])
def test_a_cut_sends_the_finished_steps(stack, way, cut):
    silo = Silo(getattr(stack, way)(stack.module))
    assert silo.train(cut) == Steps(done=cut, planned=4, partial=cut < 4)
    assert silo.model["w"].item() == by_hand(cut, 4)


def test_a_trainer_is_refused_under_dp_sgd(stack):
    def train(model, batches):
        stack.train(model, batches.dataset if isinstance(stack, HuggingFace) else batches)

    inside = umbel.torch.federate(stack.module, train, unused, lambda: Lightning.loaders)
    for app in (stack.adapter(stack.module), inside):
        with pytest.raises(umbel.Unsupported, match="a Trainer owns the batches"):
            app.check_dp_sgd(make_context(dp_sgd=DpSgd(1.0, [Allowance.of(1, 1e-5)])))


def test_the_plan_spans_all_calls_of_train(stack):
    silo = Silo(stack.inside_torch(stack.module), config={"epochs": 3})
    assert silo.train(cut_at=6) == Steps(done=6, planned=12, partial=True)


@pytest.mark.parametrize(("cut", "counts"), [(None, all_done(3)), (2, Steps(done=2, planned=0, partial=True))])
def test_early_stopping_is_never_scaled(stack, cut, counts):
    assert Silo(stack.adapter(stack.module, callbacks=[stack.stopping()])).train(cut) == counts


@pytest.mark.parametrize(("stops_early", "planned"), [(False, 4), (True, 0)])
def test_a_declaration_takes_the_place_of_the_callbacks_code(stack, stops_early, planned):
    app = stack.adapter(stack.module, callbacks=[] if stops_early else [stack.stopping()]).declare(None, stops_early)
    assert Silo(app).train(cut_at=2) == Steps(done=2, planned=planned, partial=True)


def test_the_terms_of_the_strategy_reach_the_gradients(stack):
    terms = GradientAdditions(correction={"w": np.full(1, 0.5, np.float32)})
    silo = Silo(stack.adapter(stack.module), strategy_parameters={"mu": 2.0}, gradient_additions=terms)
    silo.train()
    assert silo.model["w"].item() == by_hand(4, 4, mu=2.0, correction=0.5)


def test_each_round_has_other_rows_and_a_repeated_round_the_same(stack):
    silo = Silo(stack.adapter(model := stack.module(), steps=1), rounds=2)
    silo.train()
    silo.train()
    silo.round -= 1  # round 2 is repeated
    silo.train()
    first, second, repeated = model.rows[:4], model.rows[4:8], model.rows[8:]
    assert second != first
    assert repeated == second


def test_a_language_model_equals_the_plain_script_and_loads_with_from_pretrained(tmp_path):
    from transformers import GPT2Config, GPT2LMHeadModel

    plain = GPT2LMHeadModel(GPT2Config(vocab_size=16, n_positions=8, n_embd=8, n_layer=1, n_head=1))
    texts = [{"input_ids": [n, 1, 2], "labels": [n, 1, 2]} for n in range(16)]
    silo = Silo(umbel.transformers.federate(copy.deepcopy(plain), HuggingFace().trainer, lambda: (texts, texts)))
    silo.train()
    assert silo.metrics["loss"] == pytest.approx(HuggingFace().train(plain, texts).training_loss)
    assert "lm_head.weight" not in silo.model
    plain.config.save_pretrained(tmp_path)
    save_file(silo.model, tmp_path / "model.safetensors", {"format": "pt"})
    torch.testing.assert_close(GPT2LMHeadModel.from_pretrained(tmp_path).state_dict(), plain.state_dict())


def test_the_rows_that_the_trainer_evaluates_are_its_weight():
    app = umbel.transformers.federate(
        Net, lambda m, _: HuggingFace().trainer(m, (ROWS, ROWS[:6])), lambda: (ROWS, ROWS)
    )
    silo = Silo(app)
    assert app.evaluate(silo.model, silo.context()).num_examples == 6


def test_lightning_as_its_tutorials_write_it(tmp_path):
    stack = Lightning()

    class Plain(type(stack.module())):
        def validation_step(self, batch):
            self.log("loss", 7.0)

        def on_validation_epoch_end(self):
            self.log_dict({"val_recall": umbel.metrics.recall([1, 1], [1, 0])})

        def configure_optimizers(self):
            optimizer, kinds = torch.optim.SGD(self.parameters(), lr=0.1), torch.optim.lr_scheduler
            return [optimizer], [kinds.ChainedScheduler([kinds.ExponentialLR(optimizer, 0.5)])]

    silo = Silo(umbel.lightning.federate(Plain, lambda: stack.package.Trainer(max_epochs=1), lambda: stack.loaders))
    silo.train()
    silo.train()
    assert silo.model["w"] == pytest.approx(3 - 3 * 0.9**8 * 0.95**8)
    assert silo.metrics["loss"] < 1, "that of the training"
    assert not list(tmp_path.rglob("*.ckpt"))
    assert isinstance(silo.app.evaluate(silo.model, silo.context()).metrics["val_recall"], Pooled)


def test_lightning_adds_up_a_pooled_metric_that_is_logged_for_each_batch():
    stack = Lightning()

    class ByBatch(type(stack.module())):
        def validation_step(self, batch, index):
            # The first of eight batches has two positives, and misses both. Each other batch finds its one positive.
            labels, predicted = ([1, 1], [0, 0]) if index == 0 else ([1, 0], [1, 0])
            self.log("val_recall", umbel.metrics.recall(labels, predicted), batch_size=2)

    silo = Silo(stack.adapter(ByBatch))
    recall = silo.app.evaluate(silo.model, silo.context()).metrics["val_recall"]
    assert (type(recall), recall) == (Pooled, pytest.approx(7 / 9))


def test_a_schedule_with_a_frequency_equals_that_of_the_plain_script():
    stack = Lightning()

    class Seldom(type(stack.module())):
        def configure_optimizers(self):
            optimizer = torch.optim.SGD(self.parameters(), lr=0.1)
            halving = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)
            return [optimizer], [{"scheduler": halving, "interval": "step", "frequency": 3}]

    def trainer(epochs):
        return stack.package.Trainer(max_epochs=epochs, logger=False, enable_checkpointing=False)

    silo = Silo(umbel.lightning.federate(Seldom, lambda: trainer(1), lambda: (stack.loaders[0], None)))
    for _ in range(3):
        silo.train()
    trainer(3).fit(plain := Seldom(), stack.loaders[0])
    silo.assert_equals(plain.state_dict())


def test_several_held_out_loaders_train_and_are_named_in_the_evaluation():
    stack = Lightning()
    silo = Silo(stack.adapter(stack.module, (stack.loaders[0], list(stack.loaders))))
    assert silo.train() == all_done(4)
    with pytest.raises(Unsupported, match="several held-out loaders"):
        silo.evaluate()


@pytest.mark.parametrize("held", [list, lambda loaders: dict(zip("ab", loaders, strict=True))], ids=["list", "dict"])
def test_several_held_out_loaders_are_pooled_by_their_examples(held):
    stack = Lightning()

    class Two(type(stack.module())):
        def validation_step(self, batch, index, dataloader_idx=0):
            self.log("val_loss", batch["row"].float().mean())

    loaders = held([DataLoader(ROWS[:3], 2), DataLoader(ROWS[3:], 2)])
    silo = Silo(stack.adapter(Two, (stack.loaders[0], loaders)))
    assert silo.train() == all_done(4)
    assert silo.evaluate() == {"loss": pytest.approx(np.mean(range(16)))}
    assert silo.app.evaluate(silo.model, silo.context()).num_examples == 16


def test_a_trainer_with_another_model_is_refused():
    app = umbel.transformers.federate(Net, lambda model, data: HuggingFace().trainer(Net()), lambda: (ROWS, None))
    with pytest.raises(umbel.UmbelError, match="has a different model"):
        Silo(app).train()


@pytest.mark.parametrize("name", ["lightning.pytorch", "pytorch_lightning"])
def test_a_lightning_trainer_that_the_script_keeps_trains_in_each_round(name):
    stack = Lightning(name)
    silo = Silo(stack.inside_torch(stack.module, stack.trainer(min_epochs=1).fit))
    assert silo.train() == all_done(4)
    assert silo.train(cut_at=2) == Steps(done=2, planned=4, partial=True)
    assert silo.train() == all_done(4)


def test_a_data_module_is_split_once_and_its_hooks_apply():
    stack = Lightning()

    class Data(stack.package.LightningDataModule):
        def setup(self, stage):
            self.parts = random_split(ROWS, [12, 4])

        def train_dataloader(self):
            return DataLoader(self.parts[0], 2)

        def val_dataloader(self):
            return DataLoader(self.parts[1], 2)

        def on_after_batch_transfer(self, batch, index):
            return {**batch, "labels": batch["labels"] * 0}

    silo = Silo(stack.adapter(model := stack.module(), Data()), rounds=3)
    for _ in range(3):
        silo.train()
        assert silo.evaluate()["loss"] == 0
    assert len(set(model.rows)) == silo.app.num_examples(silo.context()) == 12


IMPORTS_LATE = """
import sys
from frameworks.silo import Silo, Steps
from frameworks.test_trainers import HuggingFace, Net

silo = Silo(HuggingFace().inside_torch(Net))
assert "transformers" not in sys.modules
assert silo.train(cut_at=3) == Steps(done=3, planned=4, partial=True)
"""


def test_a_trainer_that_train_itself_imports_stops_at_the_deadline():
    subprocess.run([sys.executable, "-c", IMPORTS_LATE], env=child_environment(), check=True)
