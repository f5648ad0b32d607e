"""Makes Flower's ``Context`` for a silo, and keeps its ``state`` in Umbel's, which commits with the round."""

import hashlib
import re
from collections.abc import Mapping
from typing import Any

import numpy as np

from umbel.frameworks.flower.library import RUN_ID, FlowerError, flwr
from umbel.frameworks.flower.project import flatten_tables
from umbel.manifest.errors import nearest
from umbel.sdk.context import Context

NODE_CONFIG = "node-config"  # the key of spec.app.config that is not part of the run configuration
STATE = "flower"


def run_config(defaults: Mapping[str, Any] | None, ctx: Context) -> dict[str, Any]:
    """Returns the app's run config. As in Flower, only the ``defaults`` of a pyproject.toml can be overridden."""
    overrides = flatten_tables({key: value for key, value in ctx.config.items() if key != NODE_CONFIG})
    for key in overrides:
        if defaults is not None and key not in defaults:
            remedy = nearest(key, list(defaults)) if defaults else "add it there"
            raise FlowerError(
                f"is not in [tool.flwr.app.config] of pyproject.toml; {remedy}", field=f"spec.app.config.{key}"
            )
    return {**(defaults or {}), **overrides}


def node_config(ctx: Context) -> dict[str, Any]:
    """Returns Flower's node config. The dataset "partition-3-of-8" gives partition-id 2 and num-partitions 8. At the
    server, which has no dataset, the app is told that it has the only partition."""
    config: dict[str, Any] = {"dataset": ctx.dataset.name}
    match = re.search(r"(\d+)-of-(\d+)$", ctx.dataset.name or "1-of-1")
    if match:
        number, total = map(int, match.groups())
        if not 1 <= number <= total:
            raise FlowerError(f"dataset {ctx.dataset.name}: count from 1 to {total}; the first has partition-id 0")
        config |= {"partition-id": number - 1, "num-partitions": total}
    if ctx.dataset.path is not None:
        config["data-path"] = str(ctx.dataset.path)
    return config | dict(ctx.config.get(NODE_CONFIG, {}))


def create_context(ctx: Context, run: dict[str, Any]) -> Any:
    """Returns a context with an empty state."""
    node_id = int.from_bytes(hashlib.sha256(ctx.silo.encode()).digest()[:7])  # fits into a signed 64-bit integer
    return flwr().app.Context(RUN_ID, node_id, node_config(ctx), flwr().app.RecordDict(), run)


def restore_state(ctx: Context, context: Any) -> None:
    if STATE in ctx.state:
        stored = flwr().proto.recorddict_pb2.RecordDict.FromString(ctx.state[STATE].tobytes())
        context.state = flwr().common.serde.recorddict_from_proto(stored)


def save_state(ctx: Context, context: Any) -> None:
    data = serialize_state(context)
    if data:
        ctx.state[STATE] = np.frombuffer(data, np.uint8)
    else:
        ctx.state.pop(STATE, None)


def serialize_state(context: Any) -> bytes:
    return bytes(flwr().common.serde.recorddict_to_proto(context.state).SerializeToString())
