"""What the trainers cannot carry over rounds is refused before round 1, or named in a notice."""

import re
from copy import deepcopy
from functools import partial

import numpy as np
import pytest
import torch

import umbel

from . import trainer_scripts as scripts
from .contract_scripts import HALVING
from .framework_scripts import HuggingFace, Lightning
from .silo import Silo, unused
from .torch_scripts import LOADER, ROUNDS, ROWS, Net

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def lightning(trainer, module=None):
    script = Lightning()
    return umbel.lightning.federate(module or script.module, lambda ctx: trainer(script), lambda: (LOADER, None))


def hugging_face(trainer):
    return umbel.transformers.federate(Net, trainer, lambda: (ROWS, None))


REFUSED = {
    "Trainer(max_epochs=1)": partial(lightning, lambda script: script.trainer(None)),
    "devices=1": partial(lightning, lambda _: Lightning(devices=2, strategy="ddp_spawn").trainer(1)),
    "return a lightning.pytorch.Trainer": partial(lightning, lambda _: None),
    "use umbel.torch.federate": partial(lightning, lambda script: script.trainer(1), Net),
}


@pytest.mark.parametrize("line", REFUSED)
def test_an_unsuitable_trainer_is_refused_before_round_1_with_the_line_to_write(line):
    with pytest.raises(umbel.Unsupported, match=re.escape(line)):
        REFUSED[line]().num_examples(umbel.Context(silo="a"))


def trained(app, rounds=ROUNDS):
    silo = Silo(deepcopy(app), rounds=ROUNDS, state={})
    silo.app = app
    app.num_examples(umbel.Context(silo="a"))
    for _ in range(rounds):
        silo.train()
    return silo


def test_a_function_that_gets_the_model_is_not_called_before_round_1():
    calls = []
    hugging_face(lambda model, data: calls.append(model)).num_examples(umbel.Context(silo="a"))
    assert calls == []


@pytest.mark.parametrize(
    ("settings", "notices"),
    [
        ({"max_steps": 3}, []),
        ({"max_steps": 3, "train_sampling_strategy": "sequential"}, ["same rows"]),
        ({"max_steps": 3, "train_sampling_strategy": "sequential", "gradient_accumulation_steps": 2}, []),
        ({"load_best_model_at_end": True}, ["load_best_model_at_end begins again"]),
    ],
)
def test_arguments_of_hugging_face_that_restart_in_each_round_are_named(settings, notices):
    assert trained(HuggingFace("linear", **settings).app(), 1).notices == notices


@pytest.mark.parametrize(("every", "notices"), [(3, []), (4, ["eval_steps"])])
def test_a_callback_that_would_evaluate_at_other_steps_gets_a_notice(every, notices):
    from transformers import TrainerCallback

    def trainer(model, data):
        made = HuggingFace("linear", eval_strategy="steps", eval_steps=every).trainer(model, data)
        made.add_callback(type("Own", (TrainerCallback,), {"on_evaluate": lambda *_, **__: None}))
        return made

    assert trained(hugging_face(trainer), 1).notices == notices


def test_the_check_changes_no_random_number(monkeypatch):
    drawn = []

    def trainer(script):
        drawn.append(torch.rand(()).item())
        return Lightning(gradient_clip_val=drawn[-1]).trainer(1)

    checked = trained(app := lightning(trainer), 1)
    monkeypatch.setattr(type(app), "_check_trainer", lambda *_: None)
    np.testing.assert_equal(checked.model, trained(lightning(trainer), 1).model)
    assert len(drawn) == 3, "at the join, and in both trainings"


def test_a_module_that_depends_on_the_rounds_is_made_in_round_1():
    script = Lightning()
    seen = []

    def make_module(ctx):
        seen.append(ctx.rounds)
        return script.module()

    trained(lightning(lambda _: script.trainer(1), make_module), 1)
    assert seen == [0, ROUNDS], "at the server, and in the silo"


@pytest.mark.parametrize("kind", [scripts.Counting, scripts.Declaring])
def test_simulated_silos_do_not_share_a_callback_that_is_made_once(kind):
    kept = scripts.own(kind)(Lightning().package.callbacks)
    silos = [Silo(Lightning(lambda _: list(kept)).app(), rounds=ROUNDS, state={}) for _ in range(2)]
    for silo in silos * ROUNDS:
        silo.train()
    for name, values in Lightning(scripts.own(kind)).plain().items():
        np.testing.assert_allclose([silo.model[name] for silo in silos], [values] * 2, atol=1e-6)


def test_a_callback_may_add_its_group_again_in_each_round():
    settings = {"callbacks": scripts.own(scripts.AddingOnce)}
    script = scripts.with_hooks(Lightning, settings, configure_optimizers=scripts.only_the_head)
    np.testing.assert_equal(trained(script.app()).model, script.plain())


def test_a_callback_may_set_itself_up_at_step_0_of_each_round():
    class Scaling:
        def on_step_begin(self, args, state, control, model, **_):
            if state.global_step == 0:
                self.factors = [0.9]
            model.head.weight.data *= self.factors[0]

    script = scripts.with_callback(HuggingFace, Scaling)
    np.testing.assert_equal(trained(script.app()).model, script.plain())


class Stopping(scripts.Counting):
    def on_train_epoch_end(self, trainer, module):
        trainer.should_stop = self.epochs > 1


class Averaging(scripts.Counting):
    def on_train_epoch_end(self, trainer, module):
        self.mean = deepcopy(module.state_dict())


def kept_inside_torch():
    kept = scripts.own(scripts.Counting)(Lightning().package.callbacks)
    script = Lightning(lambda _: list(kept))
    return umbel.torch.federate(script.module, lambda m, b: script.trainer(1).fit(m, b), unused, lambda: (LOADER, None))


def a_cycle_in_each_round():
    cycle = {"schedules": [(partial(torch.optim.lr_scheduler.OneCycleLR, max_lr=0.1, total_steps=6), "step")]}
    return scripts.with_hooks(Lightning, cycle, automatic_optimization=False, training_step=scripts.manual_step).app()


NOTICES = {
    "Listing.seen": lambda: Lightning(scripts.own(scripts.Listing)).app(),
    "Stopping begins again": lambda: Lightning(scripts.own(Stopping)).app(),
    "Averaging begins again": lambda: Lightning(scripts.own(Averaging)).app(),
    "part of an epoch": lambda: Lightning(schedules=[(HALVING, "epoch")], max_steps=4).app(),
    "own accumulation": lambda: Lightning(at_epoch_start=scripts.accumulate, max_steps=6).app(),
    "own schedule": a_cycle_in_each_round,
    "kept Counting": kept_inside_torch,
}


@pytest.mark.parametrize("notice", NOTICES)
def test_a_script_that_may_be_right_trains_with_a_notice(notice):
    assert notice in trained(NOTICES[notice](), 2).notices
