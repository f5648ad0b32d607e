"""The operator process: makes its parts, runs them and stops them."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import Coroutine, Iterator
from typing import Any

from umbel.wire import pki
from umbel.wire.listening import listen
from umbel_operator import health, logs, names
from umbel_operator.hub.ca import signing
from umbel_operator.hub.context import HubContext
from umbel_operator.hub.control import handlers, kopf_runner, orphans
from umbel_operator.hub.control.job_loops import JobLoops
from umbel_operator.hub.entrance import certificate
from umbel_operator.hub.job_metrics import curve_metrics, job_metrics, listed, phase
from umbel_operator.hub.join import address
from umbel_operator.hub.join.api import JoinApi
from umbel_operator.hub.join.service import JoinService
from umbel_operator.hub.observed import SiloState
from umbel_operator.hub.settings import HubSettings, JoinSettings
from umbel_operator.hub.silos.client_index import ClientIndex
from umbel_operator.hub.silos.silo_registry import SiloRegistry
from umbel_operator.kube import FEDERATED_JOB, ApiError, Kube
from umbel_operator.metrics import HubMetrics

START_PAUSE_SECONDS = 2.0
STOP_SECONDS = 15.0

Work = Coroutine[Any, Any, None]

GAUGE_SECONDS = 5.0


async def serve(
    kube: Kube,
    settings: HubSettings,
    joining: JoinSettings | None,
    host: str,
    port: int,
    version: str,
    stop: asyncio.Event,
) -> None:
    """Runs the operator until ``stop`` is set. Waits for the API server if it cannot be reached at the start."""
    metrics = HubMetrics(version)
    heartbeat = health.Heartbeat(kube, settings.namespace)

    def text() -> bytes:
        metrics.echoed(time.time() - (time.monotonic() - heartbeat.echoed))
        return metrics.text()

    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(kube.close)
        listening = stack.enter_context(listen(joining.host, joining.port)) if joining is not None else None
        inner = stack.enter_context(listen(*joining.for_entrance)) if joining and joining.for_entrance else None
        stack.push_async_callback((await health.serve(host, port, heartbeat.alive, text)).cleanup)
        signing = await _when_reachable(kube, settings, stop)
        if signing is None:
            return
        loops = JobLoops()
        silos = SiloRegistry(kube, loops.silos_changed)
        clients = ClientIndex(kube, loops.client_changed)
        context = HubContext(kube, signing, silos, clients, settings, metrics, loops.turns)
        stack.push_async_callback(context.admin.close)
        work = [heartbeat.run(), heartbeat.listen(), *_watches(loops, context)]
        if joining is not None and listening is not None:
            grants = JoinApi(kube, joining.api_url, joining.api_authorities)
            service = JoinService(grants, signing, settings, metrics.registry)
            work += [service.run(listening), address.keep(kube, settings, joining, signing)]
            if inner is not None:
                work += [service.run(inner, for_entrance=True), certificate.keep(kube, settings, signing)]
        else:
            work.append(address.withdraw(kube, settings))
        logs.info("ready", version=version)
        await _run(kopf_runner.run(handlers.registry(loops, context), kopf_runner.kopf_settings(), stop), work, stop)


def _watches(loops: JobLoops, context: HubContext) -> Iterator[Work]:
    """Yields the parts that run beside kopf until the operator stops."""
    kube = context.kube
    clients = context.clients
    yield context.silos.run()
    yield clients.run()
    yield loops.watch_pods(kube)
    yield orphans.keep(kube, clients, loops.by_uid.keys)
    yield keep_gauges(loops, context)
    yield signing.keep(kube, context.settings, context.ca, loops.ca_changed)


async def _run(kopf_run: Work, work: list[Work], stop: asyncio.Event) -> None:
    """Runs everything until ``stop`` is set or a part ends. Reconciles that have begun are completed. Raises the error
    that a part ended with."""
    handling = asyncio.create_task(kopf_run)
    others = [asyncio.create_task(each) for each in work]
    try:
        done, _ = await asyncio.wait([handling, *others], return_when=asyncio.FIRST_COMPLETED)
        stop.set()
        await asyncio.wait([handling], timeout=STOP_SECONDS)
        for task in done:
            task.result()
    finally:
        for task in (*others, handling):
            task.cancel()
        await asyncio.gather(*others, handling, return_exceptions=True)


async def _when_reachable(kube: Kube, settings: HubSettings, stop: asyncio.Event) -> signing.HubCA | None:
    """Returns the hub's CA once the API server answers and has Umbel's kinds; None if ``stop`` is set before."""
    while not stop.is_set():
        try:
            await kube.request("GET", FEDERATED_JOB.path(), params={"limit": "1"})
            return await signing.load_or_create(kube, settings)
        except (ApiError, ValueError) as error:
            missing = (
                f"the definitions or the namespace are missing: apply crds/, and create namespace {settings.namespace}"
            )
            logs.warning(
                "waiting for the hub's API", error=missing if getattr(error, "status", 0) == 404 else str(error)
            )
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(START_PAUSE_SECONDS):
                    await stop.wait()
    return None


async def keep_gauges(loops: JobLoops, context: HubContext) -> None:
    """Keeps the gauges of the operator's metrics up to date.

    Runs forever.
    """
    while True:
        update_gauges(loops, context)
        await asyncio.sleep(GAUGE_SECONDS)


def update_gauges(loops: JobLoops, context: HubContext) -> None:
    metrics = context.metrics
    jobs = [loop.obj for loop in loops.by_uid.values()]
    expiries = {uid: loop.controller.certificates.expiries for uid, loop in loops.by_uid.items()}
    metrics.jobs(Counter(map(phase, jobs)))
    metrics.silos(Counter(map(_state, context.silos.silos.values())))
    metrics.ca_expires(pki.expiry(context.ca.bundle.encode()))
    shown, unlisted = listed(jobs)
    values = {
        (job["metadata"]["namespace"], job["metadata"]["name"]): {
            **job_metrics(job, expiries[names.job_uid(job)]),
            **curve,
        }
        for job, curve in zip(shown, curve_metrics(shown), strict=True)
    }
    metrics.show(values, unlisted)


def _state(silo: SiloState) -> str:
    if silo.suspended:
        return "Suspended"
    if silo.alive is None:
        return "Invited"  # or added by hand; its agent has never reported
    return "Ready" if silo.alive else "Unknown"
