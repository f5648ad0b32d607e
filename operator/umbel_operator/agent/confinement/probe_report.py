"""How the probe is started, and what it answers."""

import inspect
import json
from typing import Literal

from pydantic import BaseModel

from umbel_operator.agent.confinement import probe

# The script as one line, which fits into a batch script.
FIRST_PROGRAM = f"exec({json.dumps(inspect.getsource(probe))})"
MAX_BYTES = 4 << 20


def probe_command(place: Literal["machine", "slurm", "pod"], paths: probe.Paths, *arguments: str) -> list[str]:
    """Returns the command that runs the probe in a container.

    With -I and -S, Python imports nothing from the job's folder or from the image's packages.
    """
    return ["python3", "-I", "-S", "-c", FIRST_PROGRAM, place, json.dumps(paths), *arguments]


class ProbeReport(BaseModel, frozen=True, allow_inf_nan=False):
    """What the probe has seen.

    Attributes:
        outer_root: The user outside the container who is user 0 in it.
        mounts: The path and the file system of each, and whether it is writable.
        mount_table: The same, with their origins.
        ways_to_data: Where the data are not mounted read-only. ``writable_data`` has those that can surely be changed.
        missing_data: Where the machine has a disk or a share, and the container does not.
        agent_folders: Where the agent's state directory can be entered.
        unusable: The data that cannot be read, and the folders that should be writable and are not.
        entries: How many files and folders of the data cannot be read.
        gpus: Their device files. ``gpu_choice`` has the variables that choose among them.
        digests: Those of the variables' values. They are compared with the agent's secrets, and never stored.
        proxy_passwords: The variables that name a proxy with its password.
    """

    uid: int
    outer_root: int
    capabilities: int
    can_gain_privileges: bool
    mounts: list[tuple[str, str, bool]]
    writable_data: list[str]
    agent_folders: list[str]
    unusable: list[str]
    variables: list[str]
    interfaces: list[str]
    memory: float
    cpus: float
    gpus: list[str]
    gpu_choice: dict[str, str]
    mount_table: list[probe.MountEntry]
    namespaces: dict[str, str] = {}
    other_processes: int = 0
    ways_to_data: list[str] = []
    missing_data: list[str] = []
    entries: probe.EntryCount = probe.EntryCount()
    digests: dict[str, str] = {}
    proxy_passwords: list[str] = []
