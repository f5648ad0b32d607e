"""The description of one container, which the agent leaves in a folder for the runner."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path
from typing import NamedTuple

SPEC = "container.json"  # exists as long as the container may
STARTED = "container-started"  # exists once the container's first process runs
CLAIMED_GPUS = "container-gpus.json"  # the GPUs that no other container gets
AWAITED_GPUS = "container-waits"  # names the kinds of GPU for which the container waits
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
    """The only route out of a container. It leads to ``host``, for TLS connections that ask for the server ``name``.

    Attributes:
        proxies: The site file's variables that select a proxy.
    """

    host: str
    port: int
    name: str
    proxies: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ContainerSpec:
    """The description of one container, independent of its engine.

    Attributes:
        secrets: The files that hold the values of additional environment variables.
        options: The site's own options for the engine.
        cpus: The CPU limit, or 0 for no limit.
        memory: The memory limit, or 0 for no limit.
        gpus: The number of GPUs, by resource name.
        allowed_gpus: The GPUs that the site lets jobs use. Empty means all.
        data_paths: The paths in the container of the read-only files of ``dataset``.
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
    allowed_gpus: tuple[str, ...] = ()
    dataset: str = ""
    data_paths: tuple[str, ...] = ()

    def text(self) -> str:
        return json.dumps(asdict(self), indent=1, sort_keys=True)

    def text_for_digest(self) -> str:
        """Leaves out what only the probe needs, so that an upgrade restarts no client."""
        omitted = {"dataset", "data_paths", *(() if self.allowed_gpus else ("allowed_gpus",))}
        values = {name: value for name, value in asdict(self).items() if name not in omitted}
        return json.dumps(values, indent=1, sort_keys=True)

    @classmethod
    def read(cls, folder: Path) -> ContainerSpec:
        """Ignores fields that a later version has added. Raises OSError."""
        stored = json.loads((folder / SPEC).read_text())
        values = {each.name: stored[each.name] for each in fields(cls) if each.name in stored}
        for name in ("command", "options", "allowed_gpus", "data_paths"):
            values[name] = tuple(values.get(name, ()))
        values["mounts"] = tuple(Mount(*mount) for mount in values["mounts"])
        values["route"] = Route(**values["route"]) if values["route"] else None
        return cls(**values)
