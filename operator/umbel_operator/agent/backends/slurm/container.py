"""Runs a client in the job's image with Apptainer or SingularityCE. Pure.

With `--containall`, a container gets only variables with the prefix APPTAINERENV_, or SINGULARITYENV_ for
SingularityCE, which knows only this one. The batch script exports the variables that are the same for every rank. The
others, which srun sets for each rank, are exported where the rank starts.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

from umbel_operator.agent.backends.local.directory import STATE, TLS
from umbel_operator.agent.backends.slurm.settings import SlurmSettings

DATA = "/data"
INSIDE = ("APPTAINERENV_", "SINGULARITYENV_")
RANK = (
    *("SLURM_PROCID", "SLURM_STEP_NUM_TASKS", "SLURM_LOCALID", "SLURM_JOB_ID", "SLURM_STEP_ID"),
    *("SLURM_RESTART_COUNT", "SLURMD_NODENAME"),
)
DEVICES = ("CUDA_VISIBLE_DEVICES", "GPU_DEVICE_ORDINAL", "ROCR_VISIBLE_DEVICES", "ZE_AFFINITY_MASK")


def enter(prefixes: Sequence[str]) -> str:
    """Returns a line of shell that exports the variables of a rank and then becomes the command in its arguments, so
    that the command gets the signals."""
    exports = " ".join(f'{prefix}$name=\\"\\$$name\\"' for prefix in prefixes)
    return (
        f"for name in {' '.join((*RANK, *DEVICES))}; do "
        f'eval "[ -z \\"\\${{$name+x}}\\" ] || export {exports}"; done; exec "$@"'
    )


def container_environment(
    environment: Mapping[str, str], given: Mapping[str, str], prefixes: Sequence[str]
) -> dict[str, str]:
    """Adds copies of the variables with the container's prefixes. PATH, HOME and LANG describe the host, so they are
    copied only if the site file sets them (``given``)."""
    host = {"PATH", "HOME", "LANG"} - given.keys()
    inside = {name: value for name, value in environment.items() if name not in host}
    return {**environment, **{f"{prefix}{name}": value for prefix in prefixes for name, value in inside.items()}}


def command(
    slurm: SlurmSettings, image: str, binds: Iterable[str], words: Iterable[str], prefixes: Sequence[str]
) -> list[str]:
    """Returns the command that runs ``umbel`` with ``words`` in the container. ``binds``: the host's files that the
    container sees."""
    container = slurm.container
    assert container is not None
    return [
        *("/bin/sh", "-c", enter(prefixes), "sh"),
        *(container.program, "exec", "--containall", "--no-home"),
        *(f"--bind={bind}" for bind in binds),
        *container.options,
        container.images.get(image, f"docker://{image}"),
        *("umbel", *words),
    ]


def binds(slurm: SlurmSettings, folder: Path, data: str | None, *, first: bool = False) -> Iterator[str]:
    """Yields the client's folder, the jobs' modules and the data. The job's code can write only to its state, because
    the agent trusts its own records beside it. ``first``: yields the binds that the first version used."""
    if first:
        yield f"{folder}:{folder}"
        yield f"{folder / TLS}:{folder / TLS}:ro"
    else:
        yield f"{folder}:{folder}:ro"
        yield f"{folder / STATE}:{folder / STATE}"
    if data is not None:
        yield f"{data}:{DATA}:ro"
    for path in slurm.app_path:
        yield f"{path}:{path}:ro"
