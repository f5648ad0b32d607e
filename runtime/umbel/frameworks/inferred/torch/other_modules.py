"""Names a second torch module that `train` changes, such as a moving average, unless ``keep`` carries the change."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

import torch

from umbel.frameworks.inferred.unsaved_values import SHARED, noticing, numbers_of
from umbel.sdk.context import Context

COMPARED = 2  # parameters at each end of a module; one end may be frozen


@contextlib.contextmanager
def watched(model: torch.nn.Module, variables: dict[str, Any], kept: list[Any], ctx: Context) -> Iterator[None]:
    """Applies to one round's training of ``model``. ``variables`` are those around `train`."""
    modules = {name: it for name, it in variables.items() if issubclass(type(it), torch.nn.Module) and it is not model}
    own = set(model.parameters()) if modules else set()
    others = {name: held for name, it in modules.items() if (held := [p for p in it.parameters() if p not in own])}
    undeclared = [name for name in others if id(modules[name]) not in map(id, kept)]

    def weights() -> dict[str, str]:
        return {name: _sample(others[name]) for name in undeclared}

    def numbers() -> dict[str, str]:
        return {path: value for name in others for path, value in numbers_of(modules[name], name).items()}

    with (
        noticing(weights, SHARED, "write federate(…, keep=[{name}])", ctx),
        noticing(numbers, SHARED, "make it a buffer with register_buffer, and name its module in keep", ctx),
    ):
        yield


def _sample(parameters: list[Any]) -> str:
    """Returns a few of the values. A tensor's version would miss the usual update through ``.data``."""
    ends = (*parameters[:COMPARED], *parameters[-COMPARED:])
    plain = (it for it in ends if type(it) is torch.nn.Parameter and it.layout == torch.strided and not it.is_meta)
    return repr([it.detach().flatten()[:64].cpu().tolist() for it in plain])
