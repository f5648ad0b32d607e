"""The handlers that kopf calls for FederatedJobs. While a job exists, one daemon runs its loop.

The handlers keep no state in the objects: a job carries a finalizer of the operator and nothing else. A job in the
operator's own namespace does not even have that; see `jobs_without_finalizer`.
"""

import asyncio
import time
from collections.abc import Mapping
from typing import Any

import kopf

from umbel_operator.api import names
from umbel_operator.hub.admin import Unreachable
from umbel_operator.hub.control.context import HubContext
from umbel_operator.hub.control.job_loops import JobLoops
from umbel_operator.hub.control.jobs_without_finalizer import JobsWithoutFinalizer
from umbel_operator.hub.control.kopf_runner import kopf_session
from umbel_operator.hub.control.loop import JobLoop
from umbel_operator.hub.planning.job_stage import LINGER_SECONDS
from umbel_operator.kube import ApiError
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs

RETRY_SECONDS = 2.0
RELEASE_SECONDS = 1.0  # how often the server of an ended job is checked while the job is being deleted


def is_managed(spec: Mapping[str, Any], **_: Any) -> bool:
    """Whether this operator reconciles the job. ``spec.managedBy`` may name another controller."""
    return spec.get("managedBy") in (None, "", names.OPERATOR)


def registry(loops: JobLoops, context: HubContext) -> kopf.OperatorRegistry:
    made = kopf.OperatorRegistry()
    jobs_kind = ("umbel.dev", "v1alpha1", "federatedjobs")
    beside_operator = JobsWithoutFinalizer(loops, context)

    def has_finalizer(spec: Mapping[str, Any], namespace: str | None, **_: Any) -> bool:
        return is_managed(spec) and namespace != context.settings.namespace

    @kopf.on.login(registry=made)
    async def login(**_: Any) -> kopf.AiohttpSession:
        return kopf_session(context.kube.access)

    @kopf.on.event(*jobs_kind, registry=made)
    def changed(type: str | None, body: kopf.Body, **_: Any) -> None:
        if type == "DELETED":
            loops.remove(names.job_uid(body))
        else:
            loops.offer(plain(body))

    @kopf.on.event(*jobs_kind, when=is_managed, registry=made)
    async def changed_beside_operator(type: str | None, body: kopf.Body, namespace: str | None, **_: Any) -> None:
        if namespace == context.settings.namespace:
            await beside_operator.changed(plain(body), deleted=type == "DELETED")

    @kopf.on.cleanup(registry=made)
    async def stop(**_: Any) -> None:
        await beside_operator.stop_all()

    @kopf.daemon(
        *jobs_kind,
        when=has_finalizer,
        registry=made,
        id="reconcile",
        cancellation_backoff=10.0,
        cancellation_timeout=5.0,
    )
    async def reconcile(body: kopf.Body, stopped: kopf.DaemonStopped, **_: Any) -> None:
        await _run_until_stopped(loops.get_or_make(plain(body), context), stopped)

    @kopf.on.delete(*jobs_kind, when=has_finalizer, registry=made, id="remove", backoff=RETRY_SECONDS)
    async def remove(body: kopf.Body, **_: Any) -> None:
        obj = plain(body)
        loop = loops.get_or_make(obj, context)  # kept until the removal succeeds, so that all tries share its lock
        try:
            async with loop.lock:
                await _release(loop)
                await context.executor.remove(obj, await context.reader.list_clients(obj))
        except (ApiError, AccessError) as error:
            raise kopf.TemporaryError(str(error), delay=RETRY_SECONDS) from None
        loops.remove(names.job_uid(obj))

    return made


async def _run_until_stopped(loop: JobLoop, stopped: kopf.DaemonStopped) -> None:
    """Runs a job's loop. When kopf stops the daemon, a pass that has begun is completed first."""
    running = asyncio.create_task(loop.run(lambda: bool(stopped)))
    waiting = asyncio.ensure_future(_until(stopped))
    try:
        await asyncio.wait([running, waiting], return_when=asyncio.FIRST_COMPLETED)
    finally:
        loop.wake()  # so that the loop also ends if kopf cancels this task while it waits for the lock
        async with loop.lock:
            running.cancel()
        waiting.cancel()
        await asyncio.gather(running, waiting, return_exceptions=True)


async def _release(loop: JobLoop) -> None:
    """Waits until the server of a deleted job has handed the final model to the silos, or has none. Raises ApiError or
    AccessError."""
    # This does not follow the round's timeout: whoever deletes a job does not want to wait for silos that are offline.
    end = time.monotonic() + LINGER_SECONDS  # the job's deletionTimestamp comes from another machine's clock
    while time.monotonic() < end:
        try:
            if await loop.release():
                return
        except Unreachable:
            pass  # the server has just ended, or restarts
        except ApiError, AccessError:
            raise
        except Exception:  # a bug must not keep the job forever
            logs.error("fault", trace=True, job=loop.obj["metadata"]["name"])
            return
        await asyncio.sleep(RELEASE_SECONDS)


async def _until(stopped: kopf.DaemonStopped) -> None:
    await stopped.wait()


def plain(body: kopf.Body) -> dict[str, Any]:
    """Returns kopf's view of an object as a plain dict. The managed fields are about half of an object and are not
    used; they are removed from kopf's own copy, too."""
    whole = dict(body)
    whole["metadata"].pop("managedFields", None)
    return whole
