"""Compares what the probe has seen with what Umbel has asked of the engine. Pure."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import PurePosixPath
from typing import Literal, NamedTuple

from pydantic import BaseModel

from umbel.status.decoder import STORED_MOUNTS
from umbel_operator.agent.confinement import additions, probe
from umbel_operator.agent.confinement.additions import Outside
from umbel_operator.agent.confinement.probe_report import ProbeReport

SECRET_NAME = re.compile(r"(PASSWORD|PASSWD|SECRET|TOKEN|CREDENTIALS?|(API|ACCESS|PRIVATE)_KEY)(_|$)", re.IGNORECASE)
# These often name a secret too. They give only a warning, since jobs have run with them.
MAYBE_SECRET_NAME = re.compile(r"_(PWD|PASS|PASSPHRASE)$", re.IGNORECASE)
UNREADABLE_FAILS = "New jobs fail, unless these are dot entries or in the dataset's ignoreUnreadable"
ADDED = "added"  # the topic of what Umbel has not asked for
SWITCHES = ("", "0", "1", "true", "false")  # no secrets, whatever the variable's name
CAP_SYS_ADMIN = 1 << 21
KERNEL_FOLDERS = ("/proc", "/sys", "/dev")
TOLERANCE = 1.01  # the kernel rounds limits
MIB = 1 << 20
LIMIT_REMEDY = "without root, that requires cgroups v2 and a systemd service that is allowed to use the controller"


class Promises(BaseModel, frozen=True):
    """The confinement that Umbel has requested from the engine for one container.

    Attributes:
        cpus: The CPU limit, or 0 for none.
        memory: The memory limit in bytes, or 0 for none.
        gpus: The number of GPUs, or None if the site chooses them.
        site_command: The program and options from the site file.
        site_files: The host paths that the site file mounts.
        targets: The container paths at which Umbel mounts something.
    """

    engine: str
    image: str
    dataset: str
    paths: probe.Paths
    has_network: bool
    cpus: float = 0
    memory: int = 0
    gpus: int | None = None
    site_command: tuple[str, ...] = ()
    site_files: tuple[str, ...] = ()
    targets: tuple[str, ...] = ()


class Finding(NamedTuple):
    """One row of the table. Only "REFUSED" keeps a client from starting. With "FAULT", it starts and lacks files."""

    topic: str
    verdict: Literal["good", "listed", "warning", "FAULT", "REFUSED"]
    text: str


def find_leaked_variables(report: ProbeReport, environment: Mapping[str, str], options: Sequence[str]) -> list[str]:
    """Returns the container's variables that hold a secret of the agent's ``environment``, or a proxy's password. A
    variable that the site's ``options`` name is handed over on purpose."""
    copied = {
        name
        for name, value in environment.items()
        if value.lower() not in SWITCHES
        and (SECRET_NAME.search(name) or ("://" in value and probe.URL_WITH_PASSWORD.search(value)))
        and report.digests.get(name) == probe.digest_value(value)
    }
    return not_named_in(options, copied.union(report.proxy_passwords))


def not_named_in(options: Sequence[str], variables: Iterable[str]) -> list[str]:
    """Returns the variables that the site's ``options`` do not hand over on purpose."""
    return sorted(set(variables).difference(re.findall(r"\w+", " ".join(options))))


def judge(
    report: ProbeReport,
    promises: Promises,
    leaked_variables: Sequence[str] | None = None,
    outside: Outside | None = None,
) -> list[Finding]:
    """Compares the probe's report with the requested confinement, and returns all findings.

    Args:
        leaked_variables: None if the container's variables were not compared with the agent's values.
    """
    outside = outside or Outside()
    added_variables = additions.find_added_variables(report, outside)
    return [
        *_list_additions(report, promises, outside, added_variables),
        *_judge_files(report, promises.paths),
        *_judge_entries(report.entries),
        _judge_network(report, promises),
        _judge_secrets(report, promises, leaked_variables, added_variables),
        *_judge_user(report),
        _judge_limit("memory", round(report.memory / MIB), promises.memory / MIB, " MiB", promises.engine),
        _judge_limit("CPUs", report.cpus, promises.cpus, unit="", engine=promises.engine),
        _judge_gpus(report, promises.gpus),
        *_list_mounts(report),
        Finding("variables", "listed", ", ".join(report.variables)),
    ]


def _list_additions(
    report: ProbeReport, promises: Promises, outside: Outside, variables: Sequence[str] | None
) -> Iterator[Finding]:
    kinds = {
        STORED_MOUNTS: ", ".join(additions.find_added_mounts(report, promises.targets, outside)),
        "variables: ": "cannot be distinguished from the image's, so see the full list below"
        if variables is None
        else ", ".join(variables),
        "shared: ": ", ".join(additions.find_shared_namespaces(report, outside)),
    }
    added = "; ".join(kind + text for kind, text in kinds.items() if text)
    if added:
        yield Finding(ADDED, "listed", f"by the engine or by options, beyond what every container has. {added}")
    else:
        yield Finding(ADDED, "good", "no mount, variable or shared namespace beyond what every container has")


def _judge_files(report: ProbeReport, paths: probe.Paths) -> Iterator[Finding]:
    if report.writable_data:
        yield Finding("dataset", "REFUSED", probe.WRITABLE_DATA.format(", ".join(report.writable_data)))
    elif report.ways_to_data:
        fault = f"protected only by file permissions at {', '.join(report.ways_to_data)}"
        yield Finding("dataset", "warning", f"{fault}; mount that read-only, or keep it out of the container")
    elif paths.data and report.capabilities & CAP_SYS_ADMIN:
        yield Finding("dataset", "warning", "read-only, but the job's capabilities may let it change its mounts")
    elif paths.data:
        yield Finding("dataset", "good", f"read-only, with every mount below: {', '.join(paths.data)}")
    else:
        yield Finding("dataset", "listed", "no dataset files were mounted")
    if report.missing_data:
        fault = f"the job does not get the disk or share that the machine has for {', '.join(report.missing_data)}"
        remedy = "restart the engine after mounting it; for rootless podman, run `podman system migrate`"
        yield Finding("shares", "REFUSED", f"{fault}; {remedy}")
    if report.unusable:
        actions = ", ".join(f"{'read' if path in paths.data else 'write to'} {path}" for path in report.unusable)
        remedy = "correct the permissions. If Docker has userns-remap, add --userns=host to process.container.options"
        yield Finding("access", "FAULT", f"the container's user cannot {actions}; {remedy}")


def _judge_entries(count: probe.EntryCount) -> Iterator[Finding]:
    if count.unreadable:
        yield Finding("entries", "warning", f"{count.describe()}. {UNREADABLE_FAILS}")
    elif count.seen or count.is_partial:
        yield Finding("entries", "listed" if count.is_partial else "good", count.describe())


def _judge_network(report: ProbeReport, promises: Promises) -> Finding:
    interfaces = ", ".join(name for name in report.interfaces if name != "lo")
    if promises.has_network:
        reach = f"anything reachable through {interfaces}" if interfaces else "a loopback, which may be the machine's"
        return Finding("network", "listed", f"Umbel does not limit it here: the job can connect to {reach}")
    if not interfaces:
        return Finding("network", "good", "none; Umbel carries only its connection to the job's server")
    remedy = "check the engine's configuration, and any script that wraps it"
    return Finding("network", "REFUSED", f"the container has {interfaces}, but should have no network; {remedy}")


def _judge_secrets(
    report: ProbeReport, promises: Promises, leaked_variables: Sequence[str] | None, added: Sequence[str] | None
) -> Finding:
    faults = [probe.AGENT_FOLDER.format(folder) for folder in report.agent_folders]
    if leaked_variables:
        remedy = (
            "disable that in the engine's configuration or options, and use a dataset's secretEnv for what a job needs"
        )
        faults.append(f"the engine passes the job the secrets in {', '.join(leaked_variables)}; {remedy}")
    if faults:
        return Finding("secrets", "REFUSED", ". Also, ".join(faults))
    if leaked_variables is None:
        return Finding("secrets", "good", "looked only for the agent's keys; the job's variables are listed below")
    looked_for = (
        "looked for the agent's keys, the values of its secret variables, a proxy's password, and added variables "
        "with names such as PASSWORD, TOKEN or MYSQL_PWD, but did not search files"
    )
    # If the image's variables are not known, any of those before the job's own may have been added.
    candidates = report.digests if added is None else added
    switches = set(map(probe.digest_value, SWITCHES))
    suspects = [
        name
        for name in candidates
        if (SECRET_NAME.search(name) or MAYBE_SECRET_NAME.search(name)) and report.digests[name] not in switches
    ]
    if unintended := not_named_in(promises.site_command, suspects):
        remedy = "remove that from the engine's configuration, and use a dataset's secretEnv for what a job needs"
        return Finding("secrets", "warning", f"the job gets {', '.join(unintended)}; {remedy}. The probe {looked_for}")
    if suspects:
        return Finding("secrets", "listed", f"your options pass the job {', '.join(suspects)}. The probe {looked_for}")
    return Finding("secrets", "good", f"none was found. The probe {looked_for}")


def _judge_user(report: ProbeReport) -> Iterator[Finding]:
    if report.uid:
        yield Finding("user", "good", f"{report.uid}, which is not root")
    elif report.outer_root:
        yield Finding("user", "good", f"the machine's ordinary user {report.outer_root}, numbered 0 in the container")
    else:
        yield Finding("user", "warning", "the job runs as root; check the agent's user and the engine's options")
    if report.capabilities:
        fault = f"the job has {report.capabilities.bit_count()} of root's capabilities"
        yield Finding("capabilities", "warning", f"{fault}; remove the engine option that grants them")
    elif report.can_gain_privileges:
        yield Finding("capabilities", "warning", "none, but a setuid program in the image could gain some")
    else:
        yield Finding("capabilities", "good", "none, and it cannot gain any")


def _judge_limit(resource: str, usable: float, limit: float, unit: str, engine: str) -> Finding:
    amount = f"{usable:.10g}{unit}"
    if not limit:
        return Finding(resource, "listed", f"it can use {amount}; Umbel has set no limit")
    if usable <= limit * TOLERANCE:
        return Finding(resource, "good", f"at most {amount}")
    remedy = (
        "ask the cluster's administrators whether they enforce that in another way"
        if engine == "Slurm"
        else LIMIT_REMEDY
    )
    fault = f"{engine} cannot limit {resource} here: the job can use {amount} instead of {limit:.10g}{unit}"
    return Finding(resource, "warning", f"{fault}; {remedy}")


def _judge_gpus(report: ProbeReport, requested: int | None) -> Finding:
    devices = ", ".join(report.gpus) or "none"
    if report.gpus and report.gpu_choice and len(report.gpus) != requested:
        choice = ", ".join(f"{name}={value}" for name, value in report.gpu_choice.items())
        return Finding("GPUs", "listed", f"{devices}; {choice} chooses among them, which the job's code could change")
    if requested is None:
        return Finding("GPUs", "listed", devices)
    if len(report.gpus) != requested:
        return Finding("GPUs", "warning", f"it has requested {requested}, and sees {devices}; check the engine's setup")
    return Finding("GPUs", "good", devices)


def _list_mounts(report: ProbeReport) -> Iterator[Finding]:
    topics: dict[str, list[str]] = {"writable": [], "read-only": [], "kernel, writable": [], "kernel, read-only": []}
    for path, filesystem, is_writable in sorted(report.mounts):
        access = "writable" if is_writable else "read-only"
        if any(PurePosixPath(path).is_relative_to(folder) for folder in KERNEL_FOLDERS):
            topics[f"kernel, {access}"].append(path)
        else:
            topics[access].append(f"{path} (in memory)" if filesystem == "tmpfs" else path)
    yield from (Finding(topic, "listed", ", ".join(paths) or "nothing") for topic, paths in topics.items())
