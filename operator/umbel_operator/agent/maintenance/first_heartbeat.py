"""Waits until the hub has received a heartbeat from an agent that was just started on this machine."""

import asyncio
import contextlib
import datetime
import socket
import time
from collections.abc import Callable
from pathlib import Path

from umbel_operator import kube
from umbel_operator.agent.decisions.joining import JoinError
from umbel_operator.agent.join.credentials import HubCredentials
from umbel_operator.agent.loop import heartbeat
from umbel_operator.agent.outlet import own_calls
from umbel_operator.agent.storage.membership import FileStore
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.tunnel import password_guard, protocol

WAIT_SECONDS = 120.0
POLL_SECONDS = 1.0


async def await_first_heartbeat(
    state_dir: Path, kubeconfig: Path | None, since: float, is_running: Callable[[], bool]
) -> str:
    """Waits until the hub has a heartbeat from after ``since``.

    A heartbeat carries the time of the agent's clock, which is this machine's clock.

    Args:
        kubeconfig: The kubeconfig of a silo that was added by hand.

    Returns:
        "" on success, or else what went wrong.
    """
    store = FileStore(state_dir)
    password_guard.install(store.proxy_notes())
    end = time.monotonic() + WAIT_SECONDS
    cause = ""
    while time.monotonic() < end:
        if not is_running():
            return "the agent has exited"
        try:
            holder, renewed = await _read_heartbeat(store, kubeconfig)
        except (kube.ApiError, AccessError, JoinError) as error:  # the agent may be about to renew its access
            cause = f" ({error})"
        else:
            cause = ""
            is_from_here = holder.rpartition("-")[0] == socket.gethostname()
            if is_from_here and datetime.datetime.fromisoformat(renewed).timestamp() >= since:
                return ""
        await asyncio.sleep(POLL_SECONDS)
    return f"the hub received no heartbeat from the agent within {WAIT_SECONDS:.0f} s{cause}"


async def _read_heartbeat(store: FileStore, kubeconfig: Path | None) -> tuple[str, str]:
    """Asks the hub with the access that the agent has stored by now."""
    async with contextlib.AsyncExitStack() as stack:
        credentials = stack.enter_context(contextlib.closing(HubCredentials(kubeconfig)))
        if kubeconfig is None:
            membership = await store.load()
            if membership is None or not membership.joined:
                raise JoinError("the silo has not joined")
            credentials.adopt(membership.kubeconfig)
            if (entrance := membership.entrance()) is not None:
                credentials.proxy = await stack.enter_async_context(own_calls.proxy_to(protocol.API, lambda: entrance))
        api = credentials.client()
        stack.push_async_callback(api.close)
        return await heartbeat.read(api, credentials.read().namespace)
