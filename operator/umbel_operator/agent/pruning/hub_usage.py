"""Asks the hub which of its jobs use this silo, with the agent's credentials.

The silo's own records cannot tell: the agent may be down, and uninstalling it also marks the state of running jobs as
retained. If only the agent's pod reaches the hub, this module runs there as a program, and prints the answer.
"""

import asyncio
import sys
from pathlib import Path

from pydantic import BaseModel

from umbel.errors import CliError
from umbel_operator import kube
from umbel_operator.agent.backends.selection import hub_label
from umbel_operator.agent.maintenance import check
from umbel_operator.agent.settings.site import load
from umbel_operator.api import names
from umbel_operator.kube.exec import read
from umbel_operator.kube.kubeconfig import AccessError

AGENT_CONTAINER = "agent"
SITE_IN_POD = Path("/etc/umbel/site.yaml")


class HubUsage(BaseModel, frozen=True):
    """What the jobs of one hub use in this silo.

    Attributes:
        label: The hub's label on the objects in the silo's cluster.
        jobs: The uids of the jobs.
        continued: The names of the jobs that continue from another, by that job's uid.
        images: The name of a job for each image.
    """

    label: str
    jobs: set[str]
    continued: dict[str, str]
    images: dict[str, str]


async def ask_hub(agent: check.CheckedAgent) -> HubUsage:
    """Returns what the agent's hub uses. Raises CliError if that cannot be known."""
    try:
        return await _ask_directly(agent)
    except (CliError, kube.ApiError, AccessError) as error:
        fault = str(error)
    if agent.cluster is not None and agent.pods:
        try:
            return await _ask_in_pod(agent, agent.cluster)
        except (CliError, kube.ApiError) as error:
            fault += f"; from the agent's pod: {error}"
    raise CliError(
        f"nothing was removed, because the hub could not be asked which jobs still exist ({fault}); "
        "`umbel agent check` tests the connection"
    )


async def _ask_directly(agent: check.CheckedAgent) -> HubUsage:
    if agent.pods and await check.is_out_of_reach(agent):
        raise CliError("its entrance's name resolves only inside the cluster")
    async with check.open_route(agent) as (results, credentials):
        for step, fault in results:
            if fault:
                raise CliError(f"{step}: {fault}")
        access = credentials.read()
        if access.namespace != names.silo_namespace(agent.site.silo):  # whose list would lack this silo's jobs
            raise CliError(f"the credentials are for namespace {access.namespace}, not for silo {agent.site.silo}")
        api = credentials.client()
        try:
            specs = [client["spec"] for client in await api.list(kube.FEDERATED_CLIENT, access.namespace)]
        finally:
            await api.close()
    return HubUsage(
        label=names.short_hash(agent.secret) if agent.secret else hub_label(access),
        jobs={spec["job"]["uid"] for spec in specs},
        continued={spec["continues"]["uid"]: spec["job"]["name"] for spec in specs if spec.get("continues")},
        images={spec["app"]["image"]: spec["job"]["name"] for spec in specs},
    )


async def _ask_in_pod(agent: check.CheckedAgent, cluster: kube.Kube) -> HubUsage:
    command = ["python3", "-P", "-m", __name__, *filter(None, (agent.secret, agent.given_secret))]
    for pod in await cluster.list(kube.POD, agent.namespace, selector=agent.pods):
        if (pod.get("status") or {}).get("phase") == "Running":
            blocks = read(cluster, agent.namespace, pod["metadata"]["name"], AGENT_CONTAINER, command)
            return HubUsage.model_validate_json(b"".join([block async for block in blocks]))
    raise CliError("it is not running")


async def _answer_in_pod(secret: str, given_secret: str = "") -> HubUsage:
    cluster = kube.Kube.in_cluster()
    try:
        agent = check.CheckedAgent(
            site=load(SITE_IN_POD),
            folder=Path.home(),
            cluster=cluster,
            namespace=cluster.access.namespace,
            secret=secret,
            given_secret=given_secret,
        )
        return await _ask_directly(agent)
    finally:
        await cluster.close()


if __name__ == "__main__":
    try:
        print(asyncio.run(_answer_in_pod(*sys.argv[1:])).model_dump_json())
    except (CliError, kube.ApiError, AccessError) as failure:
        sys.exit(str(failure))
