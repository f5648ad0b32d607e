"""Runs a client in the job's image with Apptainer or SingularityCE.

With `--containall`, a container gets only variables with the prefix APPTAINERENV_, or SINGULARITYENV_ for
SingularityCE, which knows only this one. The batch script exports the variables that are the same for every rank. The
others, which srun sets for each rank, are exported where the rank starts.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

from umbel_operator.agent.backends.container.mounts import dataset_mounts, inner_mounts
from umbel_operator.agent.confinement.probe import Paths
from umbel_operator.agent.settings.site_datasets import DATA, SiteDataset, path_in_container
from umbel_operator.agent.settings.slurm import SlurmSettings
from umbel_operator.agent.storage.directory import STATE, TLS, TMP

APP = "/app"
NO_HOSTFS = "--no-mount=hostfs"  # with `mount hostfs = yes`, even --containall mounts every file system of the node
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
    environment: Mapping[str, str], site_variables: Mapping[str, str], prefixes: Sequence[str]
) -> dict[str, str]:
    """Adds copies of the variables with the container's prefixes. PATH, HOME and LANG describe the host, so they are
    copied only if the site file sets them (``site_variables``)."""
    host = {"PATH", "HOME", "LANG"} - site_variables.keys()
    inside = {name: value for name, value in environment.items() if name not in host}
    return {**environment, **{f"{prefix}{name}": value for prefix in prefixes for name, value in inside.items()}}


def command(
    slurm: SlurmSettings, image: str, options: Iterable[str], words: Iterable[str], prefixes: Sequence[str]
) -> list[str]:
    """Returns the command that runs ``words`` in the container.

    Args:
        image: An image file, or a URI.
        options: Apptainer options, which are placed before the site's own options.
    """
    container = slurm.container
    assert container is not None
    return [
        *("/bin/sh", "-c", enter(prefixes), "sh"),
        *(container.program, "exec", "--containall", "--no-home"),
        *options,
        *container.options,
        image,
        *words,
    ]


def writable(slurm: SlurmSettings, folder: Path) -> list[str]:
    """Returns the options for a /tmp, a home and a working directory on disk. With `--containall` alone, /tmp has
    64 MiB. As in a pod, it is also the home directory."""
    return [
        f"--workdir={folder / TMP}",
        f"--home={folder / TMP}:/tmp",
        *([f"--pwd={folder / STATE}"] if workdir_source(slurm) else []),
    ]


def workdir_source(slurm: SlurmSettings) -> dict[str, str]:
    """Returns the variable by which relative paths find the image's files, since Apptainer ignores an image's WORKDIR.
    There is none if the site chooses the working directory."""
    if slurm.container is None or any(one.startswith(("--pwd", "--cwd")) for one in slurm.container.options):
        return {}
    return {"UMBEL_WORKDIR_SOURCE": APP}


def data_path(source: str, *, first: bool = False) -> str:
    """Returns `ctx.dataset.path`.

    Args:
        first: Whether to return the path that Umbel's first release used.
    """
    return DATA if first else path_in_container(source)


def binds(slurm: SlurmSettings, folder: Path, dataset: SiteDataset, *, first: bool = False) -> Iterator[str]:
    """Yields the bind mounts for the client's folder, the jobs' modules and the data.

    The job's code can write only to its state, because the agent trusts its own records next to the state.

    Args:
        first: Whether to yield the bind mounts that Umbel's first release used.
    """
    if first:
        yield f"{folder}:{folder}"
        yield f"{folder / TLS}:{folder / TLS}:ro"
    else:
        yield f"{folder}:{folder}:ro"
        yield f"{folder / STATE}:{folder / STATE}"
    mounts = list(dataset_mounts(dataset, dataset.path and data_path(dataset.path, first=first)))
    # The inner mounts are those of the agent's node. If a compute node has more, the probe finds them.
    for mount in mounts if first else (*mounts, *inner_mounts(mounts)):
        yield f"{mount.source}:{mount.target}:{'ro' if mount.read_only else 'rw'}"
    for variable in dataset.secret_env:
        yield f"{variable.file}:{variable.file}:ro"
    for path in slurm.app_path:
        yield f"{path}:{path}:ro"


def probed_paths(folder: Path, dataset: SiteDataset) -> Paths:
    mounts = list(dataset_mounts(dataset, dataset.path and data_path(dataset.path)))
    state = str(folder / STATE)
    caches = [mount.target for mount in mounts if not mount.read_only]
    return Paths([mount.target for mount in mounts if mount.read_only], [state, *caches], state)
