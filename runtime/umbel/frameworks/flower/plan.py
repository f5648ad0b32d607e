"""Asks a ServerApp what it would do: its strategy, its initial model, and the configuration of each round.

The ServerApp never drives a job. Its main function runs up to ``Strategy.start``, whose arguments are the plan.
"""

import copy
import inspect
import logging
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NoReturn
from unittest.mock import patch

from umbel.frameworks.flower import support
from umbel.frameworks.flower.library import RUN_ID, FlowerError, flwr
from umbel.frameworks.flower.message_style import (
    EVALUATE,
    TRAIN,
    Arrays,
    MessageStyle,
    from_record,
    name_by_index,
    to_record,
)
from umbel.sdk.seeding import seed_globals

OWN_LOOP = "custom loops, queries and workflows such as SecAgg+ cannot be converted; call `start` of a strategy"


@dataclass
class ServerAppPlan:
    """The strategy of a ServerApp, and the arguments with which the app would start it.

    Attributes:
        initial: The initial model. It is empty if Flower would ask a client for it.
        records: The ConfigRecords that were given to ``start``.
    """

    strategy: Any
    style: MessageStyle
    initial: Arrays
    rounds: int
    timeout: float | None
    evaluates_centrally: bool
    records: Mapping[str, Any] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.equivalent = support.translate_strategy(self.strategy)


def extract_plan(server_app: Any, run_config: dict[str, Any]) -> ServerAppPlan:
    """Runs a ServerApp far enough to learn its strategy, initial model and rounds. The app's exceptions propagate.

    Raises:
        FlowerError: Umbel does not support what the app does.
    """
    context = flwr().app.Context(RUN_ID, 0, {}, flwr().app.RecordDict(), dict(run_config))
    return _plan_from_main(server_app, context) if server_app._main else _plan_from_components(server_app, context)


class _NoGrid:
    """A stand-in for Flower's Grid that refuses every use."""

    def __getattr__(self, name: str) -> NoReturn:
        raise FlowerError(f"the ServerApp uses grid.{name} itself: {OWN_LOOP}")


def _plan_from_main(server_app: Any, context: Any) -> ServerAppPlan:
    """For the message API: runs ``@app.main`` with a `Strategy.start` that records its arguments and exits."""
    base = flwr().serverapp.strategy.Strategy
    signature = inspect.signature(base.start)
    calls: list[Mapping[str, Any]] = []

    def start(*arguments: Any, **named: Any) -> NoReturn:
        bound = signature.bind(*arguments, **named)
        bound.apply_defaults()
        calls.append(bound.arguments)
        raise SystemExit  # leaves the app's main function, past its `except Exception`

    try:
        with patch.object(base, "start", start):
            server_app(_NoGrid(), context)
    except SystemExit as error:
        if not calls:
            raise FlowerError(f"the ServerApp called sys.exit({error.code!r}) before it started a strategy") from error
    if not calls:
        raise FlowerError(f"the ServerApp starts no strategy: {OWN_LOOP}")
    return _plan_from_start_arguments(calls[0])


def _plan_from_start_arguments(arguments: Mapping[str, Any]) -> ServerAppPlan:
    strategy = arguments["self"]
    support.translate_strategy(strategy)  # refuses an unsupported strategy, which may lack the attributes below
    style = MessageStyle(
        legacy=False,
        arrays_key=strategy.arrayrecord_key,
        config_key=strategy.configrecord_key,
        weight_key=strategy.weighted_by_key,
    )
    return ServerAppPlan(
        strategy,
        style,
        initial=from_record(arguments["initial_arrays"]),
        rounds=arguments["num_rounds"],
        timeout=arguments["timeout"],
        evaluates_centrally=bool(arguments["evaluate_fn"]),
        records={kind: arguments[f"{kind}_config"] or flwr().app.ConfigRecord() for kind in (TRAIN, EVALUATE)},
    )


def _plan_from_components(server_app: Any, context: Any) -> ServerAppPlan:
    """For the legacy style: the components come from a ``server_fn``, or were given to the ServerApp itself."""
    names = ("server", "client_manager", "strategy", "config")
    if server_app._server_fn:
        components = server_app._server_fn(context)
        server, manager, strategy, config = (getattr(components, name) for name in names)
    else:
        server, manager, strategy, config = (getattr(server_app, f"_{name}") for name in names)
    for component in (server, manager):
        if component is not None and type(component) is not flwr().server.SimpleClientManager:
            raise FlowerError(f"the ServerApp's {type(component).__name__} cannot be converted; pass only a strategy")
    strategy = copy.copy(strategy or flwr().server.strategy.FedAvg())
    config = config or flwr().server.ServerConfig()
    support.translate_strategy(strategy)  # refuses an unsupported strategy before it is called
    parameters = strategy.initialize_parameters(_FakeNodes(0))
    initial = name_by_index(flwr().common.parameters_to_ndarrays(parameters)) if parameters else {}
    return ServerAppPlan(
        strategy=strategy,
        style=MessageStyle(legacy=True),
        initial=initial,
        rounds=config.num_rounds,
        timeout=config.round_timeout,
        evaluates_centrally=bool(strategy.evaluate_fn),
    )


class _FakeNodes:
    """A stand-in for a Grid or a ClientManager, from which a strategy can sample node ids."""

    def __init__(self, count: int) -> None:
        self._ids = list(range(1, count + 1))

    def get_node_ids(self) -> list[int]:
        return self._ids

    def num_available(self) -> int:
        return len(self._ids)

    def sample(self, num_clients: int, min_num_clients: int | None = None, criterion: object = None) -> list[int]:
        if criterion is not None:
            raise FlowerError(f"the strategy selects clients by {type(criterion).__name__}; Umbel selects them itself")
        return self._ids[:num_clients]


class RoundConfigs:
    """The configuration of each round, from the strategy's own methods.

    Strategies change the record that they are given, say to lower the learning rate. So rounds are asked once and in
    order, also those that this silo has missed.
    """

    def __init__(self, plan: ServerAppPlan, nodes: int, seed: int) -> None:
        self._plan = plan
        self._seed = seed
        # Flower's own methods treat all nodes alike and ignore the weights, so one node and no model will do for them.
        self._is_custom = bool(support.find_overrides(plan.strategy) & support.CONFIGURE_METHODS)
        self._nodes = _FakeNodes(nodes if self._is_custom else 1)
        self._configs: list[dict[str, Any]] = []  # train and evaluate in turn
        self._strategy = copy.copy(plan.strategy)
        for phase in ("train", "fit", "evaluate", "available"):  # Umbel selects, so the strategy takes all nodes
            vars(self._strategy).update({f"fraction_{phase}": 1.0, f"min_{phase}_nodes": 1, f"min_{phase}_clients": 1})

    def get_config(self, kind: str, round_: int, arrays: Arrays) -> dict[str, Any]:
        """Returns the strategy's training or evaluation configuration for a round.

        May reseed the global generators, since a random configuration has to be the same in all silos.
        """
        # Round 1 has the indices 0 for training and 1 for evaluation, round 2 has 2 and 3.
        index = 2 * (max(round_, 1) - 1) + (kind == EVALUATE)
        while len(self._configs) <= index:
            rounds_done, evaluates = divmod(len(self._configs), 2)
            seed_globals(self._seed, rounds_done + 1, silo="")
            next_kind = EVALUATE if evaluates else TRAIN
            self._configs.append(self._compute_config(next_kind, rounds_done + 1, arrays if self._is_custom else {}))
        return copy.deepcopy(self._configs[index])

    def _compute_config(self, kind: str, round_: int, arrays: Arrays) -> dict[str, Any]:
        configure_nodes = self._configure_legacy_nodes if self._plan.style.legacy else self._configure_nodes
        with patch.object(logging.getLogger("flwr"), "disabled", True):  # it would report nodes that do not exist
            configs = configure_nodes(kind, round_, arrays)
        if kind == EVALUATE and not configs:  # spec.evaluation decides when silos evaluate
            return {**self._plan.records.get(kind, {}), "server-round": round_}
        if len(configs) != self._nodes.num_available() or any(config != configs[0] for config in configs):
            self._refuse("treats nodes differently; put per-silo settings in spec.silos[].config")
        return copy.deepcopy(configs[0])

    def _configure_nodes(self, kind: str, round_: int, arrays: Arrays) -> list[dict[str, Any]]:
        style = self._plan.style
        model = to_record(arrays)  # the strategy gets a second record, which it might change in place
        configure = getattr(self._strategy, f"configure_{kind}")
        messages = list(configure(round_, to_record(arrays), self._plan.records[kind], self._nodes))
        for message in messages:
            content = message.content
            has_usual_keys = set(content) == {style.arrays_key, style.config_key}
            if message.metadata.message_type != kind or not has_usual_keys or content[style.arrays_key] != model:
                self._refuse("sends something other than the global model and a configuration; send only these")
        return [dict(message.content[style.config_key]) for message in messages]

    def _configure_legacy_nodes(self, kind: str, round_: int, arrays: Arrays) -> list[dict[str, Any]]:
        model = flwr().common.ndarrays_to_parameters(list(arrays.values()))
        configure = self._strategy.configure_fit if kind == TRAIN else self._strategy.configure_evaluate
        instructions = [instruction for _, instruction in configure(round_, copy.deepcopy(model), self._nodes)]
        if any(instruction.parameters != model for instruction in instructions):
            self._refuse("sends something other than the global model; send it unchanged")
        return [dict(instruction.config) for instruction in instructions]

    def _refuse(self, reason: str) -> NoReturn:
        raise FlowerError(f"the strategy {type(self._strategy).__name__} cannot be converted: it {reason}")
