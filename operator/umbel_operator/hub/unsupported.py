"""Lists the agents and jobs whose release does not work with the hub, for `umbel hub status` and `umbel hub check`.

An administrator asks before an upgrade, so this reads only what a hub of every supported release has.
"""

import asyncio
import contextlib
import json
from collections.abc import Sequence
from dataclasses import dataclass

from umbel.common.contracts.releases import OLDEST_SUPPORTED, is_too_old
from umbel.status import job_reasons as reasons
from umbel_operator.api import names
from umbel_operator.api.silo_status import read_silo_status
from umbel_operator.api.stored_status import read_summary
from umbel_operator.hub.manifests.common import SERVER
from umbel_operator.hub.planning.job_stage import defaults_of, recorded_outcome
from umbel_operator.hub.planning.versions import can_be_continued, find_mismatch
from umbel_operator.hub.settings import HubSettings
from umbel_operator.kube import DEPLOYMENT, ApiError, Kube, Object

VERSION_LABEL = "app.kubernetes.io/version"
LOG_BYTES = 65_536  # a server logs its version when it starts
CONCURRENT_READS = 16
HUB_NOT_READ = "not checked against the hub's version, for lack of permission to list its Deployments"
FINISH_FIRST = "a new job cannot continue it, so finish it before you upgrade the hub, even if it is suspended"


@dataclass(frozen=True, slots=True)
class VersionReport:
    """What stands in the way of this release.

    Attributes:
        mismatches: A sentence for each agent or job that is too old, or newer than the hub. A job that may be too
            old is among them if the upgrade would end it for good.
        unknown: The other jobs that may be too old, but have no server's log that tells.
        hub_fault: Why the hub's version is unknown, or "". This command's version then stands in for it.
    """

    mismatches: Sequence[str] = ()
    unknown: Sequence[str] = ()
    hub_fault: str = ""


async def check_versions(kube: Kube, namespace: str, silos: Sequence[Object], jobs: Sequence[Object]) -> VersionReport:
    """Checks the agents of all silos, and the jobs that have not ended. Raises ApiError."""
    installed = await _read_hub_version(kube, namespace)
    hub = installed or HubSettings().version
    agents = {silo["metadata"]["name"]: read_silo_status(silo).agent_version for silo in silos}
    mismatches = [find_mismatch(f"the agent of {name}", version, hub) for name, version in agents.items()]
    unknown = []
    reads = asyncio.Semaphore(CONCURRENT_READS)

    async def read_version(job: Object) -> str:
        async with reads:
            return await _read_server_version(kube, job)

    unfinished = [job for job in jobs if not recorded_outcome(read_summary(job))]
    for job, version in zip(unfinished, await asyncio.gather(*map(read_version, unfinished)), strict=True):
        name = f"{job['metadata']['namespace']}/{job['metadata']['name']}"
        server = read_summary(job).condition(reasons.SERVER_READY)
        if server.reason == reasons.VERSION_MISMATCH:
            mismatches.append(f"job {name}: {reasons.VERSION_MISMATCH}: {server.message}")
        elif version:
            mismatch = find_mismatch(f"the image of job {name}", version, hub)
            must_finish = is_too_old(version) and not can_be_continued(job["spec"])
            mismatches.append(f"{mismatch}; {FINISH_FIRST}" if must_finish else mismatch)
        elif is_too_old(defaults_of(job)):  # no server runs a job with newer defaults than its own
            if can_be_continued(job["spec"]):
                unknown.append(name)
            else:
                fault = f"job {name} began before Umbel {OLDEST_SUPPORTED}, so its image is probably too old"
                mismatches.append(f"{fault}; {FINISH_FIRST}")
    return VersionReport(list(filter(None, mismatches)), unknown, HUB_NOT_READ if installed is None else "")


async def _read_hub_version(kube: Kube, namespace: str) -> str | None:
    """Returns the version of the hub's chart, or None if the user may not read it. Without a chart, the operator is
    taken to have this command's version."""
    operators = await list_operators(kube, namespace)
    if operators is None:
        return None
    usual = HubSettings().version
    return str(operators[0]["metadata"]["labels"].get(VERSION_LABEL, usual) if operators else usual)


async def list_operators(kube: Kube, namespace: str) -> list[Object] | None:
    """Returns the metadata of the operator's Deployments, or None without the permission. Raises ApiError."""
    selector = ",".join(f"{label}={value}" for label, value in HubSettings().operator_labels.items())
    try:
        return list(await kube.list(DEPLOYMENT, namespace, selector=selector, metadata_only=True))
    except ApiError as error:
        if error.status == 403:
            return None
        raise


async def _read_server_version(kube: Kube, job: Object) -> str:
    """Returns the version in the server's log, or "" if it has no pod, or the log is rotated or cannot be read."""
    meta = job["metadata"]
    start = b""
    with contextlib.suppress(ApiError):
        log = kube.read_log(f"{names.server(meta['name'])}-0", SERVER, meta["namespace"], limit_bytes=LOG_BYTES)
        start = b"".join([block async for block in log])
    for line in start.splitlines():
        with contextlib.suppress(ValueError, RecursionError):  # the job's own code may print anything
            match json.loads(line):
                case {"event": "starting", "version": str(version)} if version.isprintable():
                    return version[:40]
    return ""
