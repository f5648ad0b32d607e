"""Runs an app by Flower's own server loop and strategy, on a Grid in this process. Ray is never started."""

import copy
import runpy
import warnings
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

from umbel.frameworks.flower.library import flwr

with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # of the typer that Flower needs
    flower = flwr()
APPS = Path(__file__).with_name("apps")
NODES = (11, 12, 13)


class Rounds(NamedTuple):
    """The global model after each round, and its federated loss."""

    models: list[dict[str, Any]]
    losses: list[float]


class Grid:
    def __init__(self, client: Any, config: dict[str, Any]) -> None:
        self.client = client
        self.replies: list[Any] = []
        self.models: list[dict[str, Any]] = []
        self.contexts = {
            node: flower.app.Context(1, node, {"partition-id": k, "num-partitions": 3}, flower.app.RecordDict(), config)
            for k, node in enumerate(NODES)
        }

    def get_node_ids(self) -> tuple[int, ...]:
        return NODES

    def send_and_receive(self, messages: Any, timeout: float | None = None) -> list[Any]:
        return [self._reply(copy.deepcopy(message)) for message in messages]

    def push_messages(self, messages: Any) -> list[str]:
        for message in messages:
            vars(message.metadata)["_message_id"] = str(id(message))
        self.replies = self.send_and_receive(messages)
        return [message.metadata.message_id for message in messages]

    def pull_messages(self, message_ids: Any) -> list[Any]:
        return self.replies

    def _reply(self, message: Any) -> Any:
        node = message.metadata.dst_node_id
        if message.metadata.message_type == "evaluate" and node == NODES[0]:
            (record,) = message.content.array_records.values()
            self.models.append({name: array.numpy() for name, array in record.items()})
        return self.client(message, self.contexts[node])


def on_flower(name: str, config: dict[str, Any]) -> Rounds:
    app = runpy.run_path(str(APPS / name / f"{name}_app.py"))
    grid, context = Grid(app["client"], config), flower.app.Context(1, 0, {}, flower.app.RecordDict(), config)
    losses = _legacy(app["server_fn"](context), grid) if "server_fn" in app else _main(app["server"], grid, context)
    return Rounds(grid.models, losses)


def _main(server: Any, grid: Grid, context: Any) -> list[float]:
    base, results = flower.serverapp.strategy.Strategy, []
    start = base.start
    with patch.object(base, "start", lambda *given, **named: results.append(start(*given, **named))):
        server(grid, context)
    return [metrics["eval_loss"] for metrics in results[0].evaluate_metrics_clientapp.values()]


def _legacy(components: Any, grid: Grid) -> list[float]:
    from flwr.server.compat.grid_client_proxy import GridClientProxy

    manager = flower.server.SimpleClientManager()
    for node in NODES:
        manager.register(GridClientProxy(node, grid, 1))
    server = flower.server.Server(client_manager=manager, strategy=components.strategy)
    server.set_max_workers(1)
    history, _ = server.fit(components.config.num_rounds, None)
    return [loss for _, loss in history.losses_distributed]
