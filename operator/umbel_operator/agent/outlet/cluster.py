"""The outlet of a silo on Kubernetes: a process of its own, so that clients go on while the agent is down.

A client's NetworkPolicy lets it connect to the outlet alone. The outlet knows a client by its pod's address, and opens
tunnels only to the server of that pod's job.
"""

import asyncio
import contextlib

from umbel_operator import kube
from umbel_operator.agent.decisions.joining import JoinError
from umbel_operator.agent.decisions.routes import Routes, routes_of_pods
from umbel_operator.agent.outlet.forwarding import OutletServer
from umbel_operator.agent.storage.membership import MembershipStore
from umbel_operator.agent.values.federatedclient import CLIENT
from umbel_operator.api import names
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import health, logs
from umbel_operator.tunnel import password_guard

CONNECTIONS = 512


async def serve(
    api: kube.Kube, namespace: str, silo: str, store: MembershipStore, listen: tuple[str, int], http: tuple[str, int]
) -> None:
    """Runs until it is cancelled. Raises OSError if it cannot listen."""

    async def read_routes() -> Routes:
        try:
            membership = await store.load()
            pods = await api.list(kube.POD, namespace, selector=f"{names.SILO}={silo},{CLIENT}")
        except (kube.ApiError, AccessError, JoinError) as error:
            raise OSError(str(error)) from None
        entrance = membership.entrance() if membership is not None and membership.joined else None
        outlet.entrance = None if entrance is None else lambda: entrance
        return {} if entrance is None else routes_of_pods(pods)

    password_guard.install(store.proxy_notes(), of_agent=True)
    outlet = OutletServer(read_routes, CONNECTIONS)
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(outlet.close)
        await outlet.start(*listen)
        stack.push_async_callback((await health.serve(*http, lambda: True, bytes)).cleanup)
        logs.info("ready", silo=silo)
        await asyncio.Event().wait()
