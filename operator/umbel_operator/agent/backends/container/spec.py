"""The description of one container, which the agent leaves in a folder for the runner."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path
from typing import NamedTuple

SPEC = "container.json"  # exists as long as the container may
STARTED = "container-started"  # exists once the container's first process runs
RELAY = "{relay}"  # in the command: HOST:PORT at which the container reaches the server

# The runner's own exit codes. Otherwise it ends with that of the container.
NOT_PULLED = 124
NOT_STARTED = 125


class Mount(NamedTuple):
    """A file or folder of the machine, and its path in the container."""

    source: str
    target: str
    read_only: bool = True


@dataclass(frozen=True, slots=True)
class Route:
    """The only way out of a container: to ``host``, for TLS connections that ask for the server ``name``.

    ``proxies``: the site file's variables that choose a proxy.
    """

    host: str
    port: int
    name: str
    proxies: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ContainerSpec:
    """One container, whatever its engine.

    ``options``: the site's own, for the engine. ``secrets``: the files that hold the values of further variables.
    ``gpus``: their number by the name of their resource. ``cpus``, ``memory``: 0 means no limit.
    """

    program: str
    image: str
    command: tuple[str, ...]
    environment: Mapping[str, str] = field(default_factory=dict)
    secrets: Mapping[str, str] = field(default_factory=dict)
    mounts: tuple[Mount, ...] = ()
    options: tuple[str, ...] = ()
    labels: Mapping[str, str] = field(default_factory=dict)
    cpus: float = 0.0
    memory: int = 0
    gpus: Mapping[str, int] = field(default_factory=dict)
    route: Route | None = None

    def text(self) -> str:
        return json.dumps(asdict(self), indent=1, sort_keys=True)

    @classmethod
    def read(cls, folder: Path) -> ContainerSpec:
        """Ignores fields that a later version has added. Raises OSError."""
        stored = json.loads((folder / SPEC).read_text())
        values = {each.name: stored[each.name] for each in fields(cls) if each.name in stored}
        values["command"] = tuple(values["command"])
        values["options"] = tuple(values["options"])
        values["mounts"] = tuple(Mount(*mount) for mount in values["mounts"])
        values["route"] = Route(**values["route"]) if values["route"] else None
        return cls(**values)
