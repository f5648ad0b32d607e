"""The options of `sbatch` that a site file may add. Others are refused. Pure."""

import re
from collections.abc import Mapping

# The options that a site may add for all its clients. None of them takes a job out of the agent's control, as job-name,
# comment, requeue, dependency, array, signal, output or uid would, or runs another program, as wrap or prolog would.
SITE_OPTIONS = frozenset(
    {
        "account",
        "clusters",
        "constraint",
        "cores-per-socket",
        "cpu-freq",
        "distribution",
        "exclude",
        "exclusive",
        "gpu-bind",
        "gpu-freq",
        "gpus",
        "gpus-per-node",
        "gres",
        "gres-flags",
        "hint",
        "licenses",
        "mail-type",
        "mail-user",
        "mem",
        "mem-bind",
        "mem-per-cpu",
        "mem-per-gpu",
        "mincpus",
        "network",
        "nice",
        "nodelist",
        "ntasks-per-node",
        "oversubscribe",
        "partition",
        "prefer",
        "qos",
        "reservation",
        "sockets-per-node",
        "switches",
        "threads-per-core",
        "tmp",
        "wckey",
    }
)
# sbatch does not accept these together with the options that the agent always sets.
CLASHES = {"cpus-per-gpu": "--cpus-per-task: set pods.defaults.limits.cpu"}
# Each of these replaces the client's own --mem. An empty "mem" is not passed, for sites that forbid all three.
MEMORY_OPTIONS = ("mem", "mem-per-cpu", "mem-per-gpu")
FLAGS = frozenset({"exclusive", "nice", "oversubscribe"})  # may be given without a value
VALUE = re.compile(r"[A-Za-z0-9_.,:;+*/@&|=\[\]()<>!-]{0,256}\Z")
MINUTE = 60


def site_fault(name: str, value: str) -> str | None:
    """Returns what is wrong with an option of the site file; None if it is fine."""
    if name in CLASHES:
        return f"cannot be combined with {CLASHES[name]}"
    if name not in SITE_OPTIONS:
        return f"is not a supported option; supported options: {', '.join(sorted(SITE_OPTIONS))}"
    if not value and name not in (*FLAGS, "mem"):
        return "has no value; use the same syntax as sbatch"
    if not VALUE.match(value):
        return f"{value!r} contains invalid characters; use the same syntax as sbatch, without spaces"
    if name == "clusters" and ("," in value or value == "all"):
        return "names several clusters, whose job IDs may be the same"
    return None


def sets_memory(options: Mapping[str, str]) -> bool:
    """Whether the site's options decide how much memory a client gets."""
    return any(name in options for name in MEMORY_OPTIONS)
