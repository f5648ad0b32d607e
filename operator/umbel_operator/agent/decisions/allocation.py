"""What a client asks of a batch scheduler or of a pod: its tasks, what each task gets, and the total. Pure."""

import math
from dataclasses import dataclass
from fractions import Fraction

from umbel.common.contracts.gpu_resources import ANY_GPU, WHOLE_GPU, is_device
from umbel_operator.agent.decisions.resources import effective, whole_cpus
from umbel_operator.agent.settings.engines import names_gpus
from umbel_operator.agent.settings.site import Pods, SiteFile
from umbel_operator.agent.settings.slurm import SlurmSettings
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.api.quantity import parse

GPU = "nvidia.com/gpu"
NODES = "umbel.dev/nodes"
TASKS = "umbel.dev/tasks"
DEVICE_OPTIONS = frozenset({"gres", "gpus", "gpus-per-node"})
MAX_POD_TASKS = 64  # as for `umbel client --ranks`


@dataclass(frozen=True, slots=True)
class Allocation:
    """The share of a batch cluster that one client requests.

    Attributes:
        nodes: None if the scheduler may spread the tasks freely.
        memory: Bytes per node, or None for the site's default.
    """

    tasks: int
    nodes: int | None
    cpus_per_task: int
    gpus_per_task: int
    memory: Fraction | None

    def in_all(self) -> dict[str, Fraction]:
        """Returns the most that the client may get in total, by resource."""
        nodes = self.nodes or self.tasks
        return {
            TASKS: Fraction(self.tasks),
            NODES: Fraction(nodes),
            "cpu": Fraction(self.tasks * self.cpus_per_task),
            GPU: Fraction(self.tasks * self.gpus_per_task),
            "memory": nodes * (self.memory or Fraction(0)),
        }


def allocation(client: FederatedClient, pods: Pods) -> Allocation:
    """Returns the allocation for a client's effective resource limits.

    Raises:
        ValueError: If a quantity is invalid.
    """
    limits = effective(client, pods)["limits"]
    nodes = _whole(limits.get(NODES))
    memory = limits.get("memory")
    return Allocation(
        tasks=max(1, _whole(limits.get(TASKS)), nodes),
        nodes=nodes or None,
        cpus_per_task=whole_cpus(limits),
        gpus_per_task=sum(_whole(amount) for name, amount in limits.items() if WHOLE_GPU.fullmatch(name)),
        memory=parse(memory) if memory is not None else None,
    )


def pod_resources(client: FederatedClient, pods: Pods) -> dict[str, dict[str, str]]:
    """Returns the requests and limits of a pod that runs all tasks. As on Slurm, CPUs and GPUs are given per task."""
    tasks = allocation(client, pods).tasks
    return {
        group: {
            name: _times(amount, tasks) if tasks > 1 and (name == "cpu" or ANY_GPU.fullmatch(name)) else amount
            for name, amount in amounts.items()
            if name not in (TASKS, NODES)  # no node offers these two
        }
        for group, amounts in effective(client, pods).items()
    }


def over_in_pod(client: FederatedClient, pods: Pods) -> str | None:
    """Returns the first resource of which the pod would get more than the site's ceiling; None if there is none."""
    amounts = sorted(pod_resources(client, pods)["limits"].items())
    for name, amount in amounts:
        if name in pods.ceilings and parse(amount) > parse(pods.ceilings[name]):
            return name
    return None


def _times(quantity: str, factor: int) -> str:
    total = parse(quantity) * factor
    return str(total) if total.denominator == 1 else f"{math.ceil(total * 1000)}m"


def over_in_all(client: FederatedClient, pods: Pods) -> str | None:
    """Returns the first resource whose total is above the site's ceiling for one client; None if there is none.

    Slurm gives its GPUs whatever vendor a job names. So a vendor without a ceiling is held to those of the others.
    """
    totals = allocation(client, pods).in_all()
    limits = effective(client, pods)["limits"]
    gpus = totals.pop(GPU)
    gpus_with_ceiling = [name for name in pods.ceilings if WHOLE_GPU.fullmatch(name)]
    requested_gpus = [name for name in gpus_with_ceiling if _whole(limits.get(name))]
    totals |= dict.fromkeys(requested_gpus or gpus_with_ceiling, gpus)
    amounts = sorted(totals.items())
    return next(
        (name for name, amount in amounts if name in pods.ceilings and amount > parse(pods.ceilings[name])), None
    )


def find_device_beyond_slurm(client: FederatedClient, slurm: SlurmSettings) -> str | None:
    """Returns a device that the job requests and that Slurm would not be asked for; None if there is none."""
    if DEVICE_OPTIONS & slurm.options.keys():  # the site chooses the devices of all its clients
        return None
    for group in ("requests", "limits"):
        for name, amount in sorted((client.resources.get(group) or {}).items()):
            if "/" in name and name not in (TASKS, NODES) and not WHOLE_GPU.fullmatch(name) and parse(amount):
                return str(name)
    return None


def find_unlisted_device(client: FederatedClient, site: SiteFile) -> str | None:
    """Returns a device that the job requests and that the site does not offer; None if there is none.

    One GPU has many names, such as those of its slices. So a site with a ceiling for any device offers only the devices
    that have one, and as many of the others as its defaults give to every client.
    """
    pods = site.pods
    if not any(is_device(name) or "gpu" in name.lower() for name in pods.ceilings):  # a misspelled one fails safe
        return None
    defaults = {**pods.defaults.requests, **pods.defaults.limits}
    for name, amount in sorted(pod_resources(client, pods)["limits"].items()):
        is_unlisted = is_device(name) and name not in pods.ceilings and not _is_in_options(name, site)
        if is_unlisted and parse(amount) > parse(defaults.get(name, 0)):
            return name
    return None


def _is_in_options(device: str, site: SiteFile) -> bool:
    """Whether the options of Slurm or of the container engine choose this device for every client."""
    if site.slurm is not None:
        return bool(DEVICE_OPTIONS & site.slurm.options.keys())
    options = site.container.options if site.container is not None else ()
    is_named = any(f"{device}=" in option for option in options)
    return is_named or bool(names_gpus(options) and ANY_GPU.fullmatch(device))


def _whole(quantity: str | None) -> int:
    return int(parse(quantity)) if quantity is not None else 0
