"""An adapter's part of ``ctx.state``. Like the rest of it, it counts once the server has committed the round."""

import contextlib
from collections.abc import Iterator
from typing import Any

from umbel.sdk.context import Context

PREFIX = "umbel/adapter/"


@contextlib.contextmanager
def adapter_state(ctx: Context) -> Iterator[dict[str, Any]]:
    """Yields the adapter's arrays by name. Within the block the user's code finds only its own in ``ctx.state``."""
    state = ctx.state
    own = {name.removeprefix(PREFIX): state.pop(name) for name in list(state) if str(name).startswith(PREFIX)}
    try:
        yield own
    finally:
        state.update({PREFIX + name: array for name, array in own.items()})
