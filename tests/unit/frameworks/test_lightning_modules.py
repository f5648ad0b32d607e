"""What a script may do with its LightningModule while Umbel follows its training: copy it, keep an optimizer in it."""

import copy
import signal

import pytest
import torch
from lightning import LightningModule, Trainer

import umbel

from .framework_scripts import Lightning
from .lightning_scripts import Reloading, Validating, halve
from .silo import Silo
from .torch_scripts import LOADER, ROUNDS, ROWS
from .trainer_scripts import with_hooks

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]

COPIES = []


class Copying(LightningModule):
    def __init__(self):
        super().__init__()
        self.w = torch.nn.Parameter(torch.zeros(1))

    def training_step(self, batch):
        return -self.w.sum()

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=1)

    def on_train_epoch_end(self):
        COPIES.append(copy.deepcopy(self))


def trainer():
    return Trainer(max_epochs=1, accelerator="cpu", barebones=True)


def test_a_copy_that_a_hook_makes_is_a_module_of_its_own():
    loader = torch.utils.data.DataLoader([0, 1])
    silo = Silo(umbel.lightning.federate(Copying, trainer, lambda: (loader, None)), rounds=2)
    try:
        silo.train()
        silo.train()
        trainer().fit(COPIES[0], loader)
        assert [it.w.item() for it in COPIES] == [4, 4, 4]
    finally:
        COPIES.clear()


@pytest.mark.parametrize(("keeps", "expected"), [(True, [1, 2.5, 4.25]), (False, [1, 2, 3])])
def test_an_optimizer_in_an_attribute_gives_the_same_weights_with_a_restart_in_each_round(keeps, expected):
    """The gradient is -1 in each step, and the momentum is 0.5."""

    class Holding(Copying):
        on_train_epoch_end = LightningModule.on_train_epoch_end

        def configure_optimizers(self):
            if not (keeps and hasattr(self, "optimizer")):
                self.optimizer = torch.optim.SGD(self.parameters(), lr=1, momentum=0.5)
            return self.optimizer

    def app():
        return umbel.lightning.federate(Holding, trainer, lambda: (torch.utils.data.DataLoader([0]), None))

    steady, restarted = (Silo(app(), rounds=3, state={}) for _ in range(2))
    for weight in expected:
        restarted.app = app()
        steady.train()
        restarted.train()
        assert (steady.model["w"].item(), restarted.model["w"].item()) == (weight, weight)


def clip(module):
    module.trainer.gradient_clip_val = 0.1


def replace_a_layer(module):
    module.backbone = copy.copy(module.backbone)


def switch_to_adam(module):
    module.trainer.optimizers = [torch.optim.Adam(module.parameters())]


@pytest.mark.parametrize(
    ("script", "notice"),
    [
        (Lightning(lambda shipped: [shipped.ModelPruning("l1_unstructured", amount=0.2)]), "pruning"),
        (Lightning(at_epoch_start=switch_to_adam), "other optimizer"),
        (Lightning(at_epoch_start=lambda module: module.hparams.update(beta=0.5)), "attribute hparams.beta"),
        (Lightning(at_epoch_start=clip), "attribute trainer.gradient_clip_val"),
        (Lightning(at_epoch_start=replace_a_layer), "other layer"),
    ],
)
def test_what_the_next_round_lacks_gets_one_notice(script, notice):
    silo = Silo(script.app(), rounds=ROUNDS, state={})
    silo.train()
    assert silo.notices == [notice]
    assert silo.codes == (["TrainingStateLost"] if notice == "pruning" else [])


def test_a_loader_that_gets_shorter_gives_whole_updates_and_a_notice():
    script = Reloading(1, lambda epoch: ROWS[epoch:])
    silo = Silo(script.app(), rounds=ROUNDS, state={})
    rounds = [silo.train() for _ in range(ROUNDS)]
    assert [steps.done for steps in rounds] == [6, 5, 4, 3]
    assert not any(steps.partial for steps in rounds)
    assert silo.notices == ["reloaded length"]
    silo.assert_equals({name: torch.tensor(values) for name, values in script.plain().items()})


@pytest.mark.parametrize("read", [lambda it: it.trainer.optimizers[0], lambda it: it.trainer.lr_scheduler_configs[0]])
def test_an_evaluation_that_reads_the_optimizer_fails_with_the_line_to_write(read):
    with pytest.raises(IndexError, match=r"under `if self\.trainer\.optimizers:`"):
        Silo(with_hooks(Validating, on_validation_epoch_end=read).app()).evaluate()
    corrected = with_hooks(Validating, on_validation_epoch_end=lambda it: it.trainer.optimizers and read(it))
    assert "loss" in Silo(corrected.app()).evaluate()


@pytest.mark.parametrize("task", [Silo.train, Silo.evaluate])
def test_signals_act_as_they_do_without_lightning(task):
    def handlers():
        return signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)

    def interrupt(module):
        assert handlers() == before
        raise KeyboardInterrupt

    before = handlers()
    with pytest.raises(KeyboardInterrupt):
        task(Silo(with_hooks(Validating, on_validation_epoch_end=interrupt).app()))
    assert handlers() == before


def test_a_setup_behind_a_flag_is_done_once_in_a_process_that_evaluates_first():
    stages = []

    def setup(module, stage):
        if not getattr(module, "ready", False):
            module.ready = True
            stages.append(stage)

    silo = Silo(with_hooks(Validating, setup=setup).app(), rounds=ROUNDS, state={})
    silo.evaluate()
    silo.train()
    assert stages == ["validate"]


def weighted_by(read, **hooks):
    return with_hooks(Validating, training_step=lambda module, batch: module(**batch)["loss"] * read(module), **hooks)


def evaluation_notices(silo):
    return [remark.about for remark in silo.app.evaluate(silo.model, silo.context()).metrics.remarks]


def after_all_rounds(script):
    """Returns a silo that has had a new client after each round."""
    silo = Silo(script.app(), rounds=ROUNDS, state={})
    for _ in range(ROUNDS):
        silo.train()
        silo.app = script.app()
    return silo


def test_the_line_for_a_metric_of_the_last_round_gives_the_plain_scripts_weights():
    script = weighted_by(lambda it: 1 / (1 + float(it.current_epoch and it.trainer.callback_metrics["val_loss"])))
    with pytest.raises(KeyError, match="val_loss"):
        after_all_rounds(script)

    def keep(module):
        module.last = float(module.trainer.callback_metrics["val_loss"])

    silo = after_all_rounds(weighted_by(lambda it: 1 / (1 + getattr(it, "last", 0)), on_train_epoch_end=keep))
    silo.assert_equals({name: torch.tensor(values) for name, values in script.plain().items()})
    assert silo.notices == []


def test_a_metric_can_follow_the_round_in_a_silo_that_has_not_trained_in_it():
    def module(ctx):
        return with_hooks(Validating, validation_step=lambda it, _: it.log("val_loss", ctx.round)).module()

    silo = Silo(umbel.lightning.federate(module, lambda: Validating().trainer(1), lambda: (LOADER, LOADER)))
    silo.train()
    silo.round = 3
    assert (silo.evaluate()["loss"], evaluation_notices(silo)) == (3, [])


@pytest.mark.parametrize("bar", ["RichProgressBar", "TQDMProgressBar"])
def test_what_lightning_reads_itself_gets_no_notice(bar, tmp_path):
    script = Validating()
    shipped = script.package.callbacks

    def trainer(epochs):
        callbacks = [
            getattr(shipped, bar)(),
            shipped.ModelCheckpoint(monitor="val_loss"),
            shipped.LearningRateMonitor(),
        ]
        return Trainer(max_epochs=epochs, accelerator="cpu", default_root_dir=tmp_path, callbacks=callbacks)

    script.trainer = trainer
    silo = after_all_rounds(script)
    assert silo.notices == evaluation_notices(silo) == []


def test_a_number_that_an_evaluation_changes_with_a_flag_gets_a_notice_whose_line_corrects_it():
    def setup(module, stage):
        module.ready = True

    def halve_in_fit(module):
        if module.trainer.state.fn == "fit":
            halve(module)

    script = with_hooks(Validating, setup=setup)
    assert evaluation_notices(Silo(script.app())) == ["factor changed in evaluation"]
    silo = Silo(
        with_hooks(Validating, setup=setup, on_validation_epoch_end=halve_in_fit).app(), rounds=ROUNDS, state={}
    )
    for _ in range(ROUNDS):
        assert evaluation_notices(silo) == []
        silo.train()
    silo.assert_equals({name: torch.tensor(values) for name, values in script.plain().items()})
