"""A Flower app that takes the weighted average of a metric of its own: the share of errors below 1."""

from pathlib import Path

import numpy as np
from flwr.client import ClientApp, NumPyClient
from flwr.common import ndarrays_to_parameters
from flwr.server import ServerApp, ServerAppComponents, ServerConfig
from flwr.server.strategy import FedAvg


class Regressor(NumPyClient):
    def __init__(self, rows):
        self.train, self.held_out = np.split(rows, 2)

    def fit(self, parameters, config):
        x, y = self.train[:, :3], self.train[:, 3]
        return [parameters[0] - 0.1 * 2 * (x @ parameters[0] - y) @ x / len(y)], len(y), {}

    def evaluate(self, parameters, config):
        errors = self.held_out[:, :3] @ parameters[0] - self.held_out[:, 3]
        return float(np.mean(errors**2)), len(errors), {"close": float(np.mean(np.abs(errors) < 1))}


def weighted_average(replies):
    return {"close": sum(size * metrics["close"] for size, metrics in replies) / sum(size for size, _ in replies)}


def client_fn(context):
    name = f"partition-{context.node_config['partition-id']}.npy"
    return Regressor(np.load(Path(__file__).with_name(name))).to_client()


def server_fn(context):
    initial = ndarrays_to_parameters([np.zeros(3)])
    strategy = FedAvg(initial_parameters=initial, evaluate_metrics_aggregation_fn=weighted_average)
    return ServerAppComponents(strategy=strategy, config=ServerConfig(num_rounds=3))


client, server = ClientApp(client_fn), ServerApp(server_fn=server_fn)
