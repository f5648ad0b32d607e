"""Finds out which rank this process is, from Slurm's variables. Does no IO."""

from collections.abc import Mapping
from dataclasses import dataclass

MAX_RANKS = 4096
MAX_LOCAL_RANKS = 64  # on one machine


@dataclass(frozen=True, slots=True)
class Place:
    """The position of one rank among the ranks of a client.

    Attributes:
        local: The rank's index on its node.
        attempt: An identifier that changes each time the ranks are started.
    """

    rank: int = 0
    size: int = 1
    local: int = 0
    attempt: str = ""
    node: str = ""


ALONE = Place()


def place(environment: Mapping[str, str]) -> Place:
    """Returns the place of a process that `srun` has started with several tasks, or ALONE for any other process.

    Raises ValueError for impossible values. A batch script has SLURM_PROCID too, but it is not a task of a step.
    """
    if "SLURM_STEP_NUM_TASKS" not in environment or "SLURM_PROCID" not in environment:
        return ALONE
    size = _read_int_variable(environment, "SLURM_STEP_NUM_TASKS")
    rank = _read_int_variable(environment, "SLURM_PROCID")
    if size <= 1:
        return ALONE
    if size > MAX_RANKS or rank >= size:
        raise ValueError(
            f"SLURM_PROCID is {rank} of SLURM_STEP_NUM_TASKS {size}; at most {MAX_RANKS} ranks are supported"
        )
    names = ("SLURM_JOB_ID", "SLURM_STEP_ID", "SLURM_RESTART_COUNT")
    attempt = ".".join(str(_read_int_variable(environment, name)) for name in names)
    return Place(
        rank, size, _read_int_variable(environment, "SLURM_LOCALID"), attempt, environment.get("SLURMD_NODENAME", "")
    )


def _read_int_variable(environment: Mapping[str, str], name: str) -> int:
    text = environment.get(name, "0")
    if not (text.isascii() and text.isdecimal() and len(text) < 11):
        raise ValueError(f"{name} is {text[:40]!r}, which is not a number; start the client with srun")
    return int(text)
