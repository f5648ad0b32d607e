"""What `umbel.flower.federate` takes, what it tells an app, and what it refuses by name."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

import umbel
from umbel.client.environment.job_modules import imports_from
from umbel.flower import FlowerError, federate
from umbel.sdk.context import call_of

from .reference import APPS, flower

strategies = flower.serverapp.strategy


def context(**changes: Any) -> umbel.Context:
    usual = {"silo": "a", "dataset": umbel.Dataset("partition-2-of-3"), "round": 1, "strategy": "FedAvg"}
    return umbel.Context(**usual | changes)


class Counting(flower.client.NumPyClient):
    calls = 0

    def get_parameters(self, config: Any) -> Any:
        return [np.zeros(1)]

    def fit(self, parameters: Any, config: Any) -> Any:
        self.calls += 1
        return [parameters[0] + config["step"]], 7 * self.calls, {"calls": self.calls}


def echo(**options: Any) -> Any:
    """Returns an app that replies with the model, and with its configuration as metrics."""
    app = flower.clientapp.ClientApp()

    @app.train(**options)
    def train(message: Any, context: Any) -> Any:
        numbers = {key: value for key, value in context.node_config.items() if isinstance(value, int)}
        metrics = flower.app.MetricRecord({"num-examples": 5, **message.content["config"], **numbers})
        return flower.app.Message(
            flower.app.RecordDict({"a": message.content["arrays"], "m": metrics}), reply_to=message
        )

    return app


def server(main: Any) -> Any:
    app = flower.serverapp.ServerApp()
    app.main()(main)
    return app


def starting(strategy: Any) -> Any:
    return server(lambda grid, context: strategy.start(grid, flower.app.ArrayRecord([np.zeros(1)])))


def test_a_numpy_client_is_weighed_on_a_copy_and_may_not_change_its_weight() -> None:
    client, ctx = federate(Counting()), context(config={"step": 2})
    assert client.num_examples(ctx) == 7
    update = client.fit(dict(client.initial(umbel.Context())), ctx)
    assert (update.parameters["0"].tolist(), update.metrics) == ([2], {"calls": 1})
    with pytest.raises(umbel.UmbelError, match="weight has changed from 7 to 14"):
        client.fit({"0": np.zeros(1)}, ctx)
    with pytest.raises(umbel.Unsupported, match="cannot evaluate"):
        client.evaluate({"0": np.zeros(1)}, ctx)


def test_a_client_app_alone_gets_the_configuration_of_the_job() -> None:
    client = federate(echo(), initial=lambda: {"w": np.ones(2)}, examples=lambda ctx: 99)
    ctx = context(round=4, config={"sgd": {"rate": 0.5}, "node-config": {"beds": 40}})
    assert client.num_examples(ctx) == 99
    expected = {"sgd.rate": 0.5, "server-round": 4, "partition-id": 1, "num-partitions": 3, "beds": 40}
    assert client.fit({"w": np.ones(2)}, ctx).metrics == expected


def test_state_that_an_evaluation_changes_is_dropped_with_a_notice() -> None:
    app, ctx, model = echo(), context(), {"w": np.ones(2)}

    @app.evaluate()
    def evaluate(message: Any, context: Any) -> Any:
        context.state["metrics"] = flower.app.MetricRecord({"num-examples": 1})
        return flower.app.Message(context.state, reply_to=message)

    client = federate(app, initial=lambda: model)
    client.evaluate(model, ctx)
    client.fit(model, ctx)
    assert (ctx.state, [remark.about for remark in call_of(ctx).report.remarks]) == ({}, ["context.state"])


class Halving(strategies.FedAvg):
    def configure_train(self, server_round: int, arrays: Any, config: Any, grid: Any) -> Any:
        config["rate"] = config.get("rate", 1) / 2
        return super().configure_train(server_round, arrays, config, grid)


def test_missed_and_repeated_rounds_do_not_shift_a_schedule() -> None:
    client = federate(echo(), starting(Halving(fraction_train=0.1, min_available_nodes=50)))
    rates = [client.fit({"0": np.zeros(1)}, context(round=round_)).metrics["rate"] for round_ in (3, 3, 5)]
    assert rates == [1 / 8, 1 / 8, 1 / 32]


class Picking(strategies.FedAvg):
    def aggregate_train(self, server_round: int, replies: Any) -> Any:
        return super().aggregate_train(server_round, replies[:1])


class Excluding(strategies.FedAvg):
    def configure_train(self, *given: Any) -> Any:
        return super().configure_train(*given)[1:]


class Replacing(strategies.FedAvg):
    def configure_train(self, server_round: int, arrays: Any, config: Any, grid: Any) -> Any:
        return super().configure_train(server_round, flower.app.ArrayRecord([np.ones(1)]), config, grid)


@pytest.mark.parametrize(
    ("server_app", "words"),
    [
        (starting(strategies.Bulyan()), "strategy Bulyan cannot"),
        (starting(strategies.FedXgbBagging()), "strategy FedXgbBagging cannot"),
        (starting(strategies.DifferentialPrivacyServerSideFixedClipping(Halving(), 1, 1, 3)), "FixedClipping cannot"),
        (starting(Picking()), "Picking overrides aggregate_train of FedAvg"),
        (starting(Excluding()), "Excluding .* treats nodes differently"),
        (starting(Replacing()), "Replacing .* something other than the global model"),
        (starting(strategies.FedAdam()), "does not match the Flower app's FedAdam; use .*optimizers:FedAdam"),
        (server(lambda grid, context: grid.send_and_receive([])), "uses grid.send_and_receive itself"),
        (server(lambda grid, context: None), "starts no strategy"),
        (None, "has no initial model"),
    ],
)
def test_what_cannot_be_carried_over_is_refused_by_name(server_app: Any, words: str) -> None:
    with pytest.raises(FlowerError, match=words):
        federate(echo(), server_app).fit({"0": np.zeros(1)}, context())


class Announcing(strategies.FedAvg):
    starts = 0

    def start(self, *given: Any, **named: Any) -> Any:
        self.starts += 1
        return super().start(*given, **named)


def test_a_strategy_may_log_in_a_start_of_its_own() -> None:
    strategy = Announcing()
    initial = federate(echo(), starting(strategy)).initial(umbel.Context())
    assert (strategy.starts, list(initial)) == (1, ["0"])


def test_the_numbers_of_the_strategy_have_to_agree() -> None:
    client = federate(echo(), starting(strategies.FedAvgM(server_momentum=0.5)))
    with pytest.raises(FlowerError, match=r"momentum: 0\.5"):
        client.fit({"0": np.zeros(1)}, context(strategy="FedAvgM", strategy_parameters={"momentum": 0.9}))


def test_privacy_mods_are_refused_and_others_run() -> None:
    from flwr.client.mod import secaggplus_mod
    from flwr.clientapp.mod import LocalDpMod, arrays_size_mod

    with pytest.raises(FlowerError, match="mod LocalDpMod"):
        federate(echo(mods=[arrays_size_mod, LocalDpMod(1, 1, 1, 1e-5)]))
    with pytest.raises(FlowerError, match="mod secaggplus_mod"):
        federate(flower.clientapp.ClientApp(lambda context: None, mods=[secaggplus_mod]))
    assert federate(echo(mods=[arrays_size_mod]), starting(Halving())).num_examples(context()) == 5


def test_bad_input_is_named(tmp_path: Path) -> None:
    with pytest.raises(FlowerError, match=r"pyproject\.toml: No such file"):
        federate(tmp_path)
    (tmp_path / "pyproject.toml").touch()
    with imports_from(str(tmp_path)), pytest.raises(FlowerError, match="has no clientapp"):
        federate(tmp_path)
    with pytest.raises(FlowerError, match="instance of NumPyClient"):
        federate(Counting)
    with imports_from(str(APPS / "ridge")):
        client = federate(APPS / "ridge")
    with pytest.raises(FlowerError, match=r"config\.round: is not in .* rounds"):
        client.num_examples(context(config={"round": 3}))
    with pytest.raises(FlowerError, match="count from 1 to 3"):
        client.num_examples(context(dataset=umbel.Dataset("partition-0-of-3")))
