"""An Umbel client that hands each task to a Flower ClientApp, as a message."""

import copy
import json
import os
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from umbel.frameworks.flower import node, project, support
from umbel.frameworks.flower.library import FlowerError, flwr
from umbel.frameworks.flower.message_style import (
    EVALUATE,
    GET_PARAMETERS,
    TRAIN,
    Arrays,
    FlowerReply,
    MessageStyle,
    name_by_index,
)
from umbel.frameworks.flower.plan import RoundConfigs, ServerAppPlan, extract_plan
from umbel.manifest.strategies import DEFAULT_STRATEGY
from umbel.sdk.api import Client, Evaluation, ReturnError, Unsupported, Update, buffer
from umbel.sdk.arrays import as_array
from umbel.sdk.context import Context, call_of, seed_call
from umbel.sdk.reported_metrics import Remark, WithRemarks
from umbel.sdk.seeding import seed_globals
from umbel.tensors.layout import Array, is_float

BATCH_NORM = ("running_mean", "running_var", "num_batches_tracked")
STATE_DROPPED = "the Flower app changes context.state while it evaluates; only changes made in training are kept"

Initial = Callable[[], Mapping[str, Any] | Sequence[Any]]
Examples = Callable[[Context], int]


def federate(
    app: Any,
    server: Any = None,
    *,
    initial: Initial | None = None,
    examples: Examples | None = None,
    means: Collection[str] | None = None,
) -> FlowerClient:
    """Makes a client from an app that was written for Flower.

    Args:
        app: The app's folder, a ``ClientApp``, a ``client_fn`` or a ``NumPyClient``.
        server: The ``ServerApp``, which provides the initial model and each round's configuration. A folder names its
            own.
        initial: A function that returns the initial arrays, by name or as a list, in place of the ``ServerApp`` or
            ``get_parameters``.
        examples: ``examples(ctx)`` returns a silo's weight. A Flower app reports its weight only after training, so
            without this argument each silo trains one more time when it starts.
        means: The names of the metrics that are means over examples, like ``mean: true`` in ``spec.metrics``.

    Raises:
        FlowerError: The app cannot run on Umbel.

    Example:
        ```python
        # flower_client.py
        import numpy as np
        import umbel
        from flwr.client import NumPyClient

        class AddOne(NumPyClient):
            def get_parameters(self, config):
                return [np.zeros(2)]

            def fit(self, parameters, config):
                return [parameters[0] + 1], 20, {}

            def evaluate(self, parameters, config):
                return 0.0, 20, {}

        app = umbel.flower.federate(AddOne(), examples=lambda ctx: 20)
        ```

        >>> run = umbel.simulate(umbel.Job("flower_client:app", rounds=3), quiet=True)
        >>> [array.round(6).tolist() for array in run.model.values()]
        [[3.0, 3.0]]
    """
    defaults = None
    if isinstance(app, str | os.PathLike):
        flower_project = project.read(Path(app))
        app = flower_project.client_app
        server = server or flower_project.server_app
        defaults = flower_project.config
    if isinstance(app, type) or not (callable(app) or hasattr(app, "to_client")):
        remedy = "pass an app's folder, a ClientApp, a client_fn or an instance of NumPyClient"
        raise FlowerError(f"umbel.flower.federate: {app!r} is not a Flower app; {remedy}")
    if server is not None and not isinstance(server, flwr().serverapp.ServerApp):
        raise FlowerError(f"umbel.flower.federate: the server is a {type(server).__name__}; pass a ServerApp")
    if means is not None and (isinstance(means, str) or not isinstance(means, Collection)):
        raise FlowerError(f"umbel.flower.federate: means is {means!r}; pass a list of names, such as ['accuracy']")
    support.check_mods(_as_client_app(app))
    return FlowerClient(app, _Shared(server, defaults, initial, examples, tuple(means or ())))


def _as_client_app(app: Any) -> Any:
    if isinstance(app, flwr().clientapp.ClientApp):
        return app
    client_fn = (lambda context: app.to_client()) if hasattr(app, "to_client") else app
    return flwr().clientapp.ClientApp(client_fn=client_fn)


def _is_legacy(client_app: Any) -> bool:
    """Whether a ClientApp was made from a ``client_fn``, and not with ``@app.train``."""
    return bool(client_app._call)


@dataclass
class _Shared:
    """The settings and caches that all copies of a Flower client in a simulation share."""

    server: Any
    defaults: dict[str, Any] | None
    initial: Initial | None
    examples: Examples | None
    means: Collection[str]
    plans: dict[str, tuple[ServerAppPlan, RoundConfigs]] = field(default_factory=dict)
    weights: dict[str, int] = field(default_factory=dict)  # each silo's weight in the average
    array_order: list[str] = field(default_factory=list)
    dropped_state: bool = False  # an evaluation has changed `context.state`

    def __deepcopy__(self, memo: object) -> _Shared:
        return self


class FlowerClient(Client):
    """The client that `umbel.flower.federate` makes."""

    def __init__(self, app: Any, shared: _Shared) -> None:
        self._app = app
        self._shared = shared

    def initial(self, ctx: Context) -> Mapping[str, Any]:
        arrays = self._initial_arrays(ctx)
        return {name: buffer(array) if is_buffer(name, array) else array for name, array in arrays.items()}

    def num_examples(self, ctx: Context) -> int:
        shared = self._shared
        if shared.examples is not None:
            return shared.examples(ctx)
        if ctx.role == "Evaluate":  # the count below would take a training
            raise Unsupported("a Flower app in a test silo must count its held-out examples; pass `examples`")
        # An app reports its weight only in the reply to a training.
        if _silo_key(ctx) not in shared.weights:
            shared.weights[_silo_key(ctx)] = next(self.run_trial(ctx)).weight
        return shared.weights[_silo_key(ctx)]

    def fit(self, parameters: Arrays, ctx: Context) -> Update:
        self._check_strategy(ctx)
        context = self._create_context(ctx)
        node.restore_state(ctx, context)
        reply = self._send(self._app, TRAIN, self._restore_order(parameters, ctx), ctx, context)
        if self._shared.examples is None:
            self._check_weight(reply.weight, ctx)
        node.save_state(ctx, context)
        if self._shared.dropped_state:  # only a training can give a notice
            call_of(ctx).report.add(Remark("context.state", STATE_DROPPED))
        return Update(reply.arrays, self._declare_means(reply))

    def evaluate(self, parameters: Arrays, ctx: Context) -> Evaluation:
        context = self._create_context(ctx)
        node.restore_state(ctx, context)
        before = node.serialize_state(context)
        reply = self._send(self._app, EVALUATE, self._restore_order(parameters, ctx), ctx, context)
        self._shared.dropped_state |= node.serialize_state(context) != before
        return Evaluation(reply.weight, self._declare_means(reply))

    def _declare_means(self, reply: FlowerReply) -> WithRemarks:
        metrics = WithRemarks(reply.metrics)
        metrics.means = self._shared.means
        return metrics

    def run_trial(self, ctx: Context) -> Iterator[FlowerReply]:
        """Yields the reply to a training of the initial model, then to an evaluation. Nothing of them is kept."""
        try:
            # A NumPyClient may keep an optimizer or a counter, which the trial must not advance.
            app = copy.deepcopy(self._app) if hasattr(self._app, "to_client") else self._app
        except Exception as error:  # libraries raise various exceptions here
            reason = "cannot be copied for the training that finds its weight; pass examples= to umbel.flower.federate"
            raise FlowerError(f"{type(self._app).__name__} {reason}") from error
        context = self._create_context(ctx)
        arrays = self._initial_arrays(ctx)
        for kind in (TRAIN, EVALUATE):
            yield self._send(app, kind, arrays, ctx, context)

    def _get_plan(self, ctx: Context) -> tuple[ServerAppPlan, RoundConfigs] | tuple[None, None]:
        shared = self._shared
        if shared.server is None:
            return None, None
        run = node.run_config(shared.defaults, ctx)
        nodes = max(2, node.node_config(ctx).get("num-partitions", 2))
        key = json.dumps([run, nodes, ctx.seed], sort_keys=True)
        if key not in shared.plans:
            seed_globals(ctx.seed, round_=0, silo="")  # the server and all silos have to get the same initial model
            plan = extract_plan(shared.server, run)
            shared.plans[key] = plan, RoundConfigs(plan, nodes, ctx.seed)
        return shared.plans[key]

    def _initial_arrays(self, ctx: Context) -> Arrays:
        """Takes the initial model from ``initial=``, or else from the ServerApp, or else from `get_parameters`."""
        plan, _ = self._get_plan(ctx)
        legacy = _is_legacy(_as_client_app(self._app))
        if self._shared.initial is not None:
            returned = self._shared.initial()
            named = returned if isinstance(returned, Mapping) else name_by_index(returned)
            arrays = {name: as_array(array) for name, array in named.items()}
            return name_by_index(arrays.values()) if legacy else arrays
        if plan is not None and plan.initial:
            return {name: array.copy() for name, array in plan.initial.items()}
        if legacy:
            arrays = self._send(self._app, GET_PARAMETERS, arrays={}, ctx=ctx, context=self._create_context(ctx)).arrays
            if arrays:
                return arrays
        raise FlowerError(
            "the Flower app has no initial model; pass its ServerApp or initial= to umbel.flower.federate"
        )

    def _restore_order(self, parameters: Arrays, ctx: Context) -> Arrays:
        """Apps take arrays by their position, and a model file keeps no order."""
        order = self._shared.array_order
        if set(order) != set(parameters):
            order[:] = self._initial_arrays(ctx)
        unmatched = sorted(set(order) ^ set(parameters))
        if unmatched:
            raise FlowerError(
                f"only one of the job's model and the Flower app's has {unmatched[0]!r}; use the app's names"
            )
        return {name: parameters[name] for name in order}

    def _create_context(self, ctx: Context) -> Any:
        return node.create_context(ctx, node.run_config(self._shared.defaults, ctx))

    def _send(self, app: Any, kind: str, arrays: Arrays, ctx: Context, context: Any) -> FlowerReply:
        """Calls the app with the message that Flower's server would send in this round, and returns its reply."""
        client_app = _as_client_app(app)
        plan, round_configs = self._get_plan(ctx)
        round_ = max(ctx.round, 1)
        if not _is_legacy(client_app) and f"{kind}.default" not in client_app._registered_funcs:
            raise FlowerError(f"the Flower app cannot {kind}: it has no function with @app.{kind}()")
        style = plan.style if plan else MessageStyle(legacy=_is_legacy(client_app))
        config: dict[str, Any]
        if kind == GET_PARAMETERS:
            config = {}
        elif round_configs:
            config = round_configs.get_config(kind, round_, arrays)
        else:
            config = context.run_config | {"server-round": round_}
        seed_call(ctx)  # the plan and the configs have set a seed that all silos share
        content = style.build_content(kind, arrays, config)
        message = flwr().app.Message(content, context.node_id, kind, group_id=str(round_))
        return style.parse_reply(kind, client_app(message, context))

    def _check_strategy(self, ctx: Context) -> None:
        """Checks the manifest's strategy against the Flower app's. The manifest may choose another strategy on purpose.

        Raises:
            FlowerError: The two seem to differ by mistake, or the manifest asks for a proximal term.
        """
        if ctx.strategy_parameters.get("mu"):
            raise FlowerError(
                "Umbel cannot add a proximal term to a Flower app; use FedAvg here, and Flower's FedProx in the app",
                field="spec.strategy",
            )
        plan, _ = self._get_plan(ctx)
        if plan is None:
            return
        name, parameters = plan.equivalent
        if ctx.strategy == name:  # the app's parameters may have changed since the manifest was written
            is_mistake = any(ctx.strategy_parameters.get(key, value) != value for key, value in parameters.items())
        else:  # the manifest may have left the strategy out
            is_mistake = ctx.strategy == DEFAULT_STRATEGY
        if is_mistake:
            app_strategy = type(plan.strategy).__name__
            raise FlowerError(
                f"does not match the Flower app's {app_strategy}; use {plan.equivalent}", field="spec.strategy"
            )

    def _check_weight(self, weight: int, ctx: Context) -> None:
        """Checks that the app's weight equals the weight that the server fixed before the round.

        Raises:
            ReturnError: The weight has changed.
        """
        declared = self.num_examples(ctx)
        if weight != declared:
            raise ReturnError(
                f"the Flower app's weight has changed from {declared} to {weight}, but Umbel needs it before a round; "
                "pass examples= to umbel.flower.federate"
            )


def is_buffer(name: str, array: Array) -> bool:
    """Infers from its name and dtype whether an array is untrained, since Flower does not mark such arrays."""
    return name.endswith(BATCH_NORM) or not is_float(array.dtype)


def _silo_key(ctx: Context) -> str:
    return repr((ctx.silo, ctx.dataset, ctx.seed, ctx.config))
