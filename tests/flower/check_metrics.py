"""A metric of which the app takes the maximum, the minimum or the sum is not shown as a mean."""

from typing import Any

import numpy as np
import pytest

import umbel
from umbel.common.contracts.failure_codes import METRIC_NOT_POOLED
from umbel.flower import FlowerError, federate
from umbel.frameworks.flower.conversion import _choose_metrics
from umbel.frameworks.flower.message_style import FlowerReply
from umbel.sdk.reported_metrics import valid_metrics

from .reference import flower

METRICS = {"epsilon": 3.0, "worst": 0.5, "correct": 4, "accuracy": 0.8, "other": 1.0, "margin": 2.0}


def combined(replies: list[tuple[int, Any]]) -> dict[str, float]:
    def column(name: str) -> list[float]:
        return [metrics[name] for _, metrics in replies]

    return {
        "epsilon": max(column("epsilon")),
        "worst": min(column("worst")),
        "correct": sum(column("correct")),
        "accuracy": sum(column("correct")) / sum(weight for weight, _ in replies),
        "margin": float(np.average(column("margin"), weights=[weight for weight, _ in replies])),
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


def extract_plan(client: Any) -> Any:
    return client._get_plan(context())[0]


@pytest.mark.parametrize("make", [with_messages, lambda: legacy(fit_metrics_aggregation_fn=combined)])
def test_a_manifest_declares_only_what_the_app_averages(make: Any) -> None:
    differences: list[str] = []
    entries = _choose_metrics([FlowerReply({}, 5, METRICS)], extract_plan(make()), differences)
    assert entries == ["accuracy", {"name": "margin", "mean": True}]
    assert "correct, epsilon, other, worst" in differences[0]


def test_each_phase_has_its_own_function() -> None:
    def average(replies: list[tuple[int, Any]]) -> dict[str, float]:
        return {name: np.average([it[name] for _, it in replies], weights=[n for n, _ in replies]) for name in METRICS}

    plan = extract_plan(legacy(fit_metrics_aggregation_fn=average, evaluate_metrics_aggregation_fn=combined))
    replies = [FlowerReply({}, 5, METRICS), FlowerReply({}, 5, METRICS)]
    assert {"name": "epsilon", "mean": True} in _choose_metrics(replies[:1], plan, [])
    assert _choose_metrics(replies, plan, []) == ["accuracy", {"name": "margin", "mean": True}]


@pytest.mark.parametrize(("means", "codes"), [(None, [METRIC_NOT_POOLED]), (["margin"], [])])
def test_means_counts_as_a_declaration(means: Any, codes: list[Any]) -> None:
    client, model, ranges = legacy(means), {"0": np.zeros(1)}, {"loss": (0, 9), "margin": (0, 9)}
    evaluated = client.evaluate(model, context()).metrics
    _, remarks = valid_metrics(evaluated, ranges, "evaluate", pooled_only=["margin"])
    assert [remark.code for remark in remarks if remark.code] == codes
    sent, _ = valid_metrics(client.fit(model, context()).metrics, ranges, "fit", pooled_only=["margin"])
    assert sent == ({"margin": 2.0} if means else {})


def test_means_is_a_list() -> None:
    with pytest.raises(FlowerError, match="pass a list of names"):
        legacy("accuracy")
