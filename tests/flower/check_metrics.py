"""A metric of which the app takes the maximum, the minimum or the sum is not shown as a mean."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

import umbel
from umbel.flower import FlowerError, federate
from umbel.sdk.context import call_of

from .reference import flower

METRICS = {"epsilon": 3.0, "worst": 0.5, "correct": 4, "accuracy": 0.8, "other": 1.0}


def combined(replies: list[tuple[int, Any]]) -> dict[str, float]:
    def column(name: str) -> list[float]:
        return [metrics[name] for _, metrics in replies]

    return {
        "epsilon": max(column("epsilon")),
        "worst": min(column("worst")),
        "correct": sum(column("correct")),
        "accuracy": sum(column("correct")) / sum(weight for weight, _ in replies),
    }


class Reporting(flower.client.NumPyClient):
    def get_parameters(self, config: Any) -> Any:
        return [np.zeros(1)]

    def fit(self, parameters: Any, config: Any) -> Any:
        return parameters, 5, METRICS

    def evaluate(self, parameters: Any, config: Any) -> Any:
        return 0.1, 5, METRICS


def legacy(means: Any = None, **functions: Any) -> Any:
    components = flower.server.ServerAppComponents(strategy=flower.server.strategy.FedAvg(**functions))
    return federate(Reporting(), flower.serverapp.ServerApp(server_fn=lambda context: components), means=means)


def with_messages() -> Any:
    app, server = flower.clientapp.ClientApp(), flower.serverapp.ServerApp()

    @app.train()
    def train(message: Any, context: Any) -> Any:
        content = {"arrays": message.content["arrays"], "m": flower.app.MetricRecord({"num-examples": 5, **METRICS})}
        return flower.app.Message(flower.app.RecordDict(content), reply_to=message)

    def aggregate(records: list[Any], key: str) -> Any:
        metrics = [next(iter(record.metric_records.values())) for record in records]
        return flower.app.MetricRecord(combined([(it[key], it) for it in metrics]))

    strategy = flower.serverapp.strategy.FedAvg(train_metrics_aggr_fn=aggregate)
    server.main()(lambda grid, context: strategy.start(grid, flower.app.ArrayRecord([np.zeros(1)])))
    return federate(app, server)


def context() -> umbel.Context:
    return umbel.Context(silo="a", dataset=umbel.Dataset("partition-1-of-3"), round=1, strategy="FedAvg")


@pytest.mark.parametrize("make", [with_messages, lambda: legacy(fit_metrics_aggregation_fn=combined)])
def test_what_the_app_does_not_average_is_left_out_with_a_notice(make: Any) -> None:
    ctx = context()
    assert make().fit({"0": np.zeros(1)}, ctx).metrics == {"accuracy": 0.8, "other": 1.0}
    notices = {remark.about: remark.text for remark in call_of(ctx).report.remarks}
    assert notices.keys() == {"train epsilon", "train worst", "train correct", "train accuracy"}
    assert "is shown as a weighted mean" in notices["train accuracy"]
    assert "takes its maximum" in notices["train epsilon"]


def test_each_phase_has_its_own_function() -> None:
    client, ctx, model = legacy(evaluate_metrics_aggregation_fn=combined), context(), {"0": np.zeros(1)}
    assert client.evaluate(model, ctx).metrics == {"loss": 0.1, "accuracy": 0.8, "other": 1.0}
    assert client.fit(model, ctx).metrics == METRICS
    assert "evaluate epsilon" in [remark.about for remark in call_of(ctx).report.remarks]


def test_declared_means_are_sent_without_a_trial_of_the_apps_function() -> None:
    calls: list[Any] = []
    client, ctx = legacy(["accuracy"], evaluate_metrics_aggregation_fn=calls.append), context()
    assert client.evaluate({"0": np.zeros(1)}, ctx).metrics == {"loss": 0.1, "accuracy": 0.8}
    assert client.fit({"0": np.zeros(1)}, ctx).metrics == {"accuracy": 0.8}
    assert (calls, call_of(ctx).report.remarks) == ([], ())
    with pytest.raises(FlowerError, match="pass a list of names"):
        legacy("accuracy")
