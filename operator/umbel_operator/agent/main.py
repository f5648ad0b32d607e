"""The agent process: joins the hub if that is necessary, and runs the agent until it is stopped."""

import contextlib
import os
import socket
from importlib.metadata import version

from aiohttp import web

from umbel.errors import CliError
from umbel_operator.agent.approvals.queue import ApprovalQueue
from umbel_operator.agent.audit.log import Audit
from umbel_operator.agent.backends.selection import OpenBackend
from umbel_operator.agent.join.hub_access import HubAccess, HubOptions
from umbel_operator.agent.join.joined_token import JoinedToken
from umbel_operator.agent.loop import heartbeat
from umbel_operator.agent.loop.agent import Agent, AgentIdentity
from umbel_operator.agent.loop.lateness import FolderReader, LatenessWatch, PodLogReader
from umbel_operator.agent.loop.metrics import AgentMetrics
from umbel_operator.agent.loop.worker import AgentContext
from umbel_operator.agent.outlet import own_calls
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage.audit_record import AuditRecord
from umbel_operator.service import health
from umbel_operator.service.stopping import until_stopped
from umbel_operator.tunnel import protocol


async def serve(
    site: SiteFile,
    options: HubOptions,
    opening: contextlib.AbstractAsyncContextManager[OpenBackend],
    audit: Audit,
    address: tuple[str, int] | None,
) -> None:
    """Runs the agent until SIGTERM or SIGINT, or until the silo is removed from the hub.

    Args:
        address: Where /healthz and /metrics are served.

    Raises:
        CliError: If the agent cannot run with these settings.
        AccessError: If the access to a cluster is unusable.
    """
    async with contextlib.AsyncExitStack() as stack:
        opened = await stack.enter_async_context(opening)
        endpoint = HealthEndpoint(AgentMetrics(version("umbel-operator")))
        lateness = None
        if address is not None:
            lateness = _watch_lateness(site, opened, endpoint.metrics)
            stack.push_async_callback((await _listen(endpoint, address)).cleanup)
        await until_stopped(_take_part(site, options, opened, audit=audit, endpoint=endpoint, lateness=lateness))


def _watch_lateness(site: SiteFile, opened: OpenBackend, metrics: AgentMetrics) -> LatenessWatch:
    if opened.silo is not None:
        return LatenessWatch(PodLogReader(opened.silo, opened.namespace, site.silo), metrics)
    assert opened.directory is not None, "a backend has a cluster or a directory"
    return LatenessWatch(FolderReader(opened.directory), metrics)


class HealthEndpoint:
    """The agent's /healthz, /readyz and /metrics. An agent that waits to join, or whose silo was removed, is healthy,
    because a restart would not help. It is not ready, so `helm install --wait` succeeds only once it has joined."""

    def __init__(self, metrics: AgentMetrics) -> None:
        self.metrics = metrics
        self.agent: Agent | None = None

    def healthy(self) -> bool:
        return self.agent is None or self.agent.healthy()

    def ready(self) -> bool:
        return self.agent is not None and self.agent.healthy()

    def text(self) -> bytes:
        if self.agent is not None:
            self.agent.count()
        return self.metrics.text()


async def _take_part(
    site: SiteFile,
    options: HubOptions,
    opened: OpenBackend,
    audit: Audit,
    endpoint: HealthEndpoint,
    lateness: LatenessWatch | None,
) -> None:
    """Runs the agent until the silo is removed from the hub. In a pod it then waits to join again, because a pod that
    ends would only be restarted. If another agent of the silo takes over, this one waits until that one has ended."""
    keeps_going = True
    access = HubAccess(options, opened, site)
    storage = opened.storage
    record = AuditRecord(storage.record)
    while keeps_going:
        async with contextlib.AsyncExitStack() as stack:
            credentials, tokens = await access.open()
            stack.callback(credentials.close)
            entrance = tokens.entrance() if isinstance(tokens, JoinedToken) else None
            await stack.enter_async_context(opened.outlet(site, entrance=entrance is not None))
            if entrance is not None:
                credentials.proxy = await stack.enter_async_context(own_calls.proxy_to(protocol.API, entrance))
            api = credentials.client()
            stack.push_async_callback(api.close)
            opened.belongs_to(credentials.read())
            holder = f"{socket.gethostname()}-{os.getpid()}"
            identity = AgentIdentity(credentials.read().namespace, holder, version("umbel-operator"))
            approvals = ApprovalQueue(storage.approvals if site.policy.approval == "Manual" else None, audit, record)
            context = AgentContext(
                hub=api,
                backend=opened.backend,
                site=site,
                approvals=approvals,
                metrics=endpoint.metrics,
                privacy=storage.privacy,
                record=record,
            )
            agent = Agent(context, identity, tokens, lateness)
            endpoint.agent = agent
            try:
                rejoined = await access.run(agent.run())
            finally:
                endpoint.agent = None
            if agent.successor:
                await heartbeat.wait_until_free(api, identity.namespace)
        keeps_going = rejoined or opened.silo is not None or bool(agent.successor)


async def _listen(endpoint: HealthEndpoint, address: tuple[str, int]) -> web.AppRunner:
    try:
        return await health.serve(*address, endpoint.healthy, endpoint.text, endpoint.ready)
    except OSError as error:
        raise CliError(f"--http {address[0]}:{address[1]}: {error.strerror}; choose another address") from error
