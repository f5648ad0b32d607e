"""Starts a server from a state or from a model file."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from umbel.server.starting_state import StartingState, starting_state

from . import disk
from .things import job


async def begin(folder: Path, config: Mapping[str, Any] | None = None, **spec: Any) -> StartingState:
    made = job()
    app = made.spec.app.model_copy(update={"client": "fresh:app", "config": config or {"fill": 0.5}})
    model = made.spec.model.model_copy(update=spec)
    spec_of_it = made.spec.model_copy(update={"app": app, "model": model})
    return await starting_state(
        made.model_copy(update={"spec": spec_of_it}), disk.store(folder / "state"), [str(folder)]
    )


async def of_file(folder: Path, uri: str, **spec: Any) -> StartingState:
    initial = job().spec.model.initial.model_copy(update={"from_": "Checkpoint", "uri": uri})
    return await begin(folder, initial=initial, **spec)
