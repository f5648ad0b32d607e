"""What only a training of Keras or JAX can show, and Umbel does not carry, is named with the line to write."""

import os
import subprocess
import sys
from itertools import islice
from types import SimpleNamespace

import pytest

import umbel

from .keras_and_jax_scripts import CountingCallback, JaxMomentum, KerasLoop, OptimizerOutside, Trace, X, Y
from .silo import Silo, unused

os.environ.setdefault("KERAS_BACKEND", "jax")

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]


class NewCallback(CountingCallback):
    def train(self, model, data):
        self.callbacks = [type(self.callbacks[0])()]
        super().train(model, data)


class ResetCounter(CountingCallback):
    def prepare(self, keras):
        super().prepare(keras)
        type(self.callbacks[0]).on_train_begin = lambda callback, logs: setattr(callback, "steps", 0)


class CompiledOnce(KerasLoop):
    def train(self, model, data, ctx):
        if ctx.round == 1:
            model.compile("adam", "mse")
        model.optimizer.apply([weight - 3 for weight in model.weights], model.weights)


class WarmUpByCount(KerasLoop):
    def train(self, model, data):
        share = (int(model.optimizer.iterations.numpy()) + 1) / 4
        model.optimizer.apply([share * (weight - 3) for weight in model.weights], model.weights)


class HiddenOptimizer(KerasLoop):
    def prepare(self, keras):
        self.tools = SimpleNamespace(optimizer=keras.optimizers.Adam())

    def train(self, model, data):
        self.tools.optimizer.apply([weight - 3 for weight in model.weights], model.weights)


class RestartedCount(KerasLoop):
    def prepare(self, keras):
        self.optimizer = keras.optimizers.SGD(0.1, 0.9)

    def set_up(self):
        self.optimizer.iterations.assign(0)

    def train(self, model, data):
        self.set_up()
        self.optimizer.apply([weight - 3 for weight in model.weights], model.weights)


class RateUnlessBuilt(RestartedCount):
    def set_up(self):
        if not self.optimizer.built:
            self.optimizer.learning_rate = 0.3


class RateBehindFlag(RestartedCount):
    def prepare(self, keras):
        self.optimizer, self.ready = keras.optimizers.SGD(), False

    def set_up(self):
        if not self.ready:
            self.optimizer.learning_rate, self.ready = 0.3, True


class LateSecondModel(OptimizerOutside):
    def prepare(self, keras):
        super().prepare(keras)
        self.second = KerasLoop().model

    def train(self, model, data):
        super().train(self.second, data)
        model.set_weights(self.second.get_weights())


class LateState(JaxMomentum):
    def __init__(self):
        self.first, self.state = {"w": 1.0}, None

    def train(self, parameters, batches):
        self.state = self.state or Trace(parameters["w"], ())
        return parameters


@pytest.mark.parametrize(
    ("script", "rounds", "line"),
    [
        (NewCallback, 1, "callback = WarmUp(…) once, outside `train`"),
        (ResetCounter, 1, "set its first value only in `__init__`"),
        (CompiledOnce, 2, "model.compile(…) either in the factory or in every call"),
        (RateBehindFlag, 1, "without changing self.ready"),
        (HiddenOptimizer, 2, "model.my_optimizer = optimizer in the factory"),
        (LateState, 1, "self.state = optimizer.init(parameters) once, outside `train`"),
    ],
)
def test_the_notice_has_the_line_to_write(script, rounds, line):
    silo = Silo(script().app(), state={})
    for _ in range(rounds):
        silo.train()
    (notice,) = silo.counter.report.remarks
    assert line in notice.text
    assert silo.codes == (["TrainingStateLost"] if script in (CompiledOnce, HiddenOptimizer) else [])


def test_plain_sgd_has_no_state_to_lose():
    import keras

    script = HiddenOptimizer()
    script.tools.optimizer = keras.optimizers.SGD()
    silo = Silo(script.app(), state={})
    assert [silo.train() and silo.notices for _ in range(2)] == [[], []]


@pytest.mark.parametrize(
    ("script", "names", "notices"),
    [
        (RestartedCount, "ab", []),
        (RateUnlessBuilt, "ab", []),
        (RateBehindFlag, "ab", ["rate set once"]),
        (LateSecondModel, "a", ["variable outside"]),
    ],
)
def test_an_optimizer_that_train_adjusts_gives_the_plain_scripts_result(script, names, notices):
    app = script().app()
    silos = [Silo(app, name=name, state={}) for name in names]
    for silo in silos * 4:
        silo.train()
    for silo in silos:
        assert silo.model["out.bias"] == pytest.approx(script().plain()["out.bias"])
        assert silo.notices == notices


def test_a_rate_that_only_the_first_silo_of_a_process_sets_gets_a_notice():
    script = RateBehindFlag()
    script.ready = ""  # no flag
    app = script.app()
    for name, notices in (("a", []), ("b", ["rate set once"])):
        (silo := Silo(app, name=name, state={})).train()
        assert silo.notices == notices


def test_with_a_constant_schedule_each_silo_trains_and_evaluates_with_its_own_count():
    import keras

    def evaluate(model, data):
        return {"steps": int(model.optimizer.iterations.numpy())}

    script = WarmUpByCount()
    script.model.compile(keras.optimizers.SGD(keras.optimizers.schedules.ExponentialDecay(0.05, 1, 1.0)))
    app = umbel.keras.federate(script.model, script.train, evaluate, lambda: ((X, Y),) * 2)
    first, second = (Silo(app, name=name, state={}) for name in "ab")
    for silo in [first] * 4 + [second]:
        silo.train()
    assert first.model["out.bias"] == pytest.approx(WarmUpByCount().plain()["out.bias"])
    assert (first.evaluate(), first.notices) == ({"steps": 4}, [])


def test_an_optimizer_that_evaluate_changes_fails_the_job():
    def evaluate(model, data):
        script.optimizer.learning_rate = rate = float(script.optimizer.learning_rate.numpy()) / 10
        return {"rate": rate}

    script = OptimizerOutside()
    silo = Silo(umbel.keras.federate(script.model, script.train, evaluate, lambda: ((X, Y),) * 2), state={})
    for rate in (0.02, 0.001):
        silo.train()
        assert silo.evaluate()["rate"] == pytest.approx(rate)
    assert silo.codes == ["TrainingStateLost"]


@pytest.mark.parametrize(("kind", "notices"), [("SGD", []), ("Adam", ["local solver"])])
def test_fednova_checks_an_optimizer_that_train_creates(kind, notices):
    import keras

    def train(model, batches):
        optimizer = keras.optimizers.get(kind)
        for _ in batches:
            optimizer.apply([weight - 3 for weight in model.weights], model.weights)

    silo = Silo(
        umbel.keras.federate(KerasLoop().model, train, unused, lambda: ([(X, Y)] * 3, None)), strategy="FedNova"
    )
    for _ in range(2):
        silo.train()
        assert silo.notices == notices


def test_a_state_that_evaluate_changes_fails_the_job():
    import jax.numpy as jnp

    kept = {"state": Trace(jnp.zeros(()), ())}

    def train(parameters, batches):
        kept["state"] = Trace(kept["state"].count + 1, ())
        return {"w": kept["state"].count}

    def evaluate(parameters, batches):
        kept["state"] = Trace(kept["state"].count * 10, ())
        return {"loss": 0}

    silo = Silo(umbel.jax.federate({"w": 0.0}, train, evaluate, lambda: ((X, Y),) * 2), state={})
    silo.train()
    silo.evaluate()
    silo.train()
    assert (silo.model["w"], silo.codes) == (11, ["TrainingStateLost"])


def test_the_round_that_unfreezes_what_the_factory_froze_sends_nothing():
    script = KerasLoop()
    script.model.layers[0].bias.trainable = False
    script.train = lambda model, data: setattr(model.layers[0].bias, "trainable", True)
    with pytest.raises(umbel.Unsupported, match=r"'out.bias' was frozen .* layer.trainable = False in `train`"):
        Silo(script.app()).train()


def test_a_step_on_tensorflow_ends_the_epoch_when_no_batch_is_left(monkeypatch):
    """TensorFlow is no dependency. Like its step, this one does not raise StopIteration by itself."""
    import keras

    def train(model, batches):
        model.train_function = lambda iterator: seen.extend(islice(iterator, 1))
        model.make_train_function()
        iterator = iter(batches)
        for _ in range(3):
            model.train_function(iterator)
        pytest.fail("the epoch went on without batches")

    seen = []
    silo = Silo(umbel.keras.federate(KerasLoop().model, train, unused, lambda: ([(X, Y)] * 3, None)))
    monkeypatch.setattr(keras.backend, "backend", lambda: "tensorflow")
    assert silo.train(cut_at=2).done == 2
    assert len(seen) == 2
    assert "make_train_function" not in vars(keras.Model)


def test_attributes_are_carried_without_torch(tmp_path):
    code = """
import pathlib, sys, types, umbel
sys.modules["torch"] = None
from umbel.frameworks.inferred.attributes import Attributes
state = {}
for _ in range(2):
    owner = types.SimpleNamespace(steps=0, name="")
    with Attributes("key", {"it": owner}, str).training(state, umbel.Context(state_dir=pathlib.Path(sys.argv[1]))):
        owner.steps += 1
assert owner.steps == 2
"""
    subprocess.run([sys.executable, "-c", code, tmp_path], check=True)


def test_silos_do_not_share_a_state_in_a_dict_that_train_replaces():
    import jax.numpy as jnp

    kept = {"state": Trace(jnp.zeros(()), ())}

    def train(parameters, batches):
        nonlocal kept
        kept = {"state": Trace(kept["state"].count + 1, ())}
        return {"w": kept["state"].count}

    app = umbel.jax.federate({"w": 0.0}, train, unused, lambda: ((X, Y),) * 2)
    silos = [Silo(app, name=name, state={}) for name in "ab"]
    for silo in silos * 2:
        silo.train()
    assert [silo.model["w"] for silo in silos] == [2, 2]


def test_a_state_lasts_if_train_writes_a_plain_number_into_it():
    import jax.numpy as jnp

    state = Trace(jnp.zeros(()), {"rate": jnp.ones(())})

    def train(parameters, batches):
        state.velocity["rate"] = float(state.velocity["rate"]) / 2
        return {"w": state.velocity["rate"]}

    app = umbel.jax.federate({"w": 0.0}, train, unused, lambda: ((X, Y),) * 2)
    silos = [Silo(app, name=name, state={}) for name in "ab"]
    for silo in silos * 2:
        silo.train()
    assert [silo.model["w"] for silo in silos] == [0.25, 0.25]
