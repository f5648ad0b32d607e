"""Removes a silo from the hub: first its access, then everything else that the hub has of it."""

from __future__ import annotations

import asyncio
import time

from umbel.errors import CliError
from umbel_operator import names
from umbel_operator.kube import FEDERATED_CLIENT, NAMESPACE, SERVICE_ACCOUNT, SILO, Kube

LOOK_SECONDS = 0.5


async def remove(kube: Kube, name: str, patience: float) -> str:
    """Returns what is still left after ``patience`` seconds, or "". May be repeated. Raises ApiError."""
    namespace = names.silo_namespace(name)
    removed = await kube.delete(SILO, name)
    # The tokens of the account become invalid with it, before the namespace is emptied.
    await kube.delete(SERVICE_ACCOUNT, names.AGENT, namespace)
    if not await kube.delete(NAMESPACE, namespace) and not removed:
        raise CliError(f"the hub has no silo {name!r}; `umbel silo list` shows them")
    end = time.monotonic() + patience
    while left := await _remaining(kube, name):
        if time.monotonic() > end:
            return left
        await asyncio.sleep(LOOK_SECONDS)
    return ""


async def active_jobs(kube: Kube, name: str) -> list[str]:
    """Returns the silo's jobs that have not ended, as namespace/name. Raises ApiError."""
    specs = (client["spec"] for client in await kube.list(FEDERATED_CLIENT, names.silo_namespace(name)))
    return sorted(
        f"{spec['job']['namespace']}/{spec['job']['name']}" for spec in specs if spec["desiredState"] != "Finished"
    )


async def _remaining(kube: Kube, name: str) -> str:
    if await kube.get(SILO, name) is not None:
        return f"Silo {name}"
    namespace = names.silo_namespace(name)
    return f"namespace {namespace}" if await kube.get(NAMESPACE, namespace) is not None else ""
