"""Imports Flower when it is first needed, with its telemetry off. A server that only aggregates never imports it."""

import contextlib
import importlib
import os
from functools import cache
from typing import Any

from umbel.sdk.api import Unsupported

RUN_ID = 1


class FlowerError(Unsupported):
    """The error for a Flower app, or a part of one, that cannot run on Umbel. Its text names the part and the remedy.

    Example:
        >>> try:
        ...     umbel.flower.federate("no-such-folder")
        ... except umbel.flower.FlowerError as error:
        ...     print(error)
        no-such-folder/pyproject.toml: No such file or directory; specify the folder in which you call `flwr run`
    """


@cache
def flwr() -> Any:
    """Returns the package, with the subpackages that Umbel uses. Raises FlowerError."""
    os.environ.setdefault("FLWR_TELEMETRY_ENABLED", "0")
    os.environ.setdefault("FLWR_DISABLE_UPDATE_CHECK", "1")
    try:
        for name in ("app", "client", "clientapp", "common.serde", "server.strategy", "serverapp.strategy"):
            importlib.import_module(f"flwr.{name}")
    except ImportError as error:
        raise FlowerError(f"Flower cannot be imported ({error}); run pip install 'flwr>=1.24'") from None
    with contextlib.suppress(ImportError):  # older versions make messages without it
        identity = importlib.import_module("flwr.supercore.task_identity").TaskIdentity
        identity.task_id = RUN_ID
        identity.run_id = RUN_ID
        identity.node_id = RUN_ID
    return importlib.import_module("flwr")
