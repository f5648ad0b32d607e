"""The operator process: makes its parts, runs them and stops them."""

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any

from umbel.wire import pki
from umbel.wire.listening import listen
from umbel_operator.hub.backups import record as backup_record
from umbel_operator.hub.ca import hub_ca
from umbel_operator.hub.control import handlers, kopf_runner, orphans, reading_pods
from umbel_operator.hub.control.context import HubContext
from umbel_operator.hub.control.controller import JobController
from umbel_operator.hub.control.job_loops import JobLoops
from umbel_operator.hub.entrance import certificate
from umbel_operator.hub.job_metrics import JobFigures, curve_metrics, listed
from umbel_operator.hub.join import address
from umbel_operator.hub.join.api import JoinApi
from umbel_operator.hub.join.service import JoinService
from umbel_operator.hub.lease import OperatorLease
from umbel_operator.hub.observed import SiloState
from umbel_operator.hub.settings import HubSettings, JoinSettings
from umbel_operator.hub.silos.client_index import ClientIndex
from umbel_operator.hub.silos.silo_registry import SiloRegistry
from umbel_operator.kube import FEDERATED_JOB, ApiError, Kube
from umbel_operator.service import health, logs
from umbel_operator.service.metrics import HubMetrics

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
    """Runs the operator until ``stop`` is set. Waits for the API server, for its CA and for its Lease. Raises
    LeaseLost."""
    metrics = HubMetrics(version)
    lease = OperatorLease(kube, settings.namespace, labels=settings.common_labels)
    kube.check_write = lease.check_write
    has_ca = asyncio.Event()

    def text() -> bytes:
        metrics.echoed(time.time() - (time.monotonic() - lease.echoed))
        metrics.watches_refused.set(len(kube.refused_watches))
        return metrics.text()

    def is_ready() -> bool:
        return has_ca.is_set() and lease.alive()

    async def operate() -> None:
        ca = await _until_it_works(lambda: _load_ca(kube, settings, lease, metrics), settings, stop)
        if ca is None:
            return
        loops = JobLoops()
        silos = SiloRegistry(kube, loops.silos_changed)
        clients = ClientIndex(kube, loops.client_changed)
        context = HubContext(
            kube=kube, ca=ca, silos=silos, clients=clients, settings=settings, metrics=metrics, turns=loops.turns
        )
        stack.push_async_callback(context.admin.close)
        # Every replica is behind the Services, so one that waits for the Lease has to answer silos too.
        work = [keep_gauges(loops, context), hub_ca.keep(kube, settings, ca, loops.ca_changed, metrics.ca_lost.set)]
        if joining is not None and listening is not None:
            service = JoinService(
                JoinApi(kube, joining.api_url, joining.api_authorities), ca, settings, metrics.registry
            )
            work.append(service.run(listening))
            if inner is not None:
                work.append(service.run(inner, for_entrance=True))
        has_ca.set()
        await _run(_lead(lease, loops, context, joining=joining, version=version, stop=stop), work, stop)

    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(kube.close)
        listening = stack.enter_context(listen(joining.host, joining.port)) if joining is not None else None
        inner = stack.enter_context(listen(*joining.for_entrance)) if joining and joining.for_entrance else None
        stack.push_async_callback((await health.serve(host, port, lease.alive, text, is_ready)).cleanup)
        list_jobs = partial(kube.request, "GET", FEDERATED_JOB.path(), params={"limit": "1"})
        if await _until_it_works(list_jobs, settings, stop) is None:
            return
        stack.push_async_callback(lease.release)
        # The Lease is held also without a CA: `umbel hub restore` has to see that an operator would start its jobs.
        await _run(operate(), [lease.run(), lease.listen()], stop)


async def _load_ca(kube: Kube, settings: HubSettings, lease: OperatorLease, metrics: HubMetrics) -> hub_ca.HubCA:
    """Loads or creates the hub's CA, and records a failure in the metrics and the Lease.

    An operator without a CA still renews its Lease, and would otherwise look healthy.
    """
    try:
        ca = await hub_ca.load_or_create(kube, settings)
    except Exception as error:
        metrics.ca_lost.set(hub_ca.is_loss(error))
        lease.idle_since = lease.idle_since or kube.now()
        raise
    metrics.ca_lost.set(False)
    lease.idle_since = None
    return ca


async def _lead(
    lease: OperatorLease,
    loops: JobLoops,
    context: HubContext,
    joining: JoinSettings | None,
    version: str,
    stop: asyncio.Event,
) -> None:
    """Waits for the Lease, and then does what only one operator may do, until ``stop`` is set."""
    events = [asyncio.create_task(event.wait()) for event in (lease.acquired, stop)]
    try:
        await asyncio.wait(events, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in events:
            task.cancel()
    if stop.is_set():
        return
    kube = context.kube
    settings = context.settings
    clients = context.clients
    work = [context.silos.run(), clients.run(), loops.watch_pods(kube), orphans.keep(kube, clients, loops.by_uid.keys)]
    work.append(reading_pods.keep(kube))
    work.append(backup_record.keep_gauges(kube, settings.namespace, context.ca, context.silos, context.metrics))
    work.append(address.keep(kube, settings, joining, context.ca) if joining else address.withdraw(kube, settings))
    if joining is not None and joining.for_entrance:
        work.append(certificate.keep(kube, settings, context.ca))
    logs.info("ready", version=version)
    await _run(kopf_runner.run(handlers.registry(loops, context), kopf_runner.kopf_settings(), stop), work, stop)


async def _run(main: Work, work: list[Work], stop: asyncio.Event) -> None:
    """Runs everything until ``stop`` is set or a part ends. ``main`` ends by itself then, and gets time to complete the
    reconciles that have begun. Raises the error that a part ended with."""
    handling = asyncio.create_task(main)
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


async def _until_it_works[T](call: Callable[[], Awaitable[T]], settings: HubSettings, stop: asyncio.Event) -> T | None:
    """Repeats a call to the API server, and returns its result; None if ``stop`` is set before."""
    while not stop.is_set():
        try:
            return await call()
        except hub_ca.MissingCA as error:
            logs.error("waiting for the hub's CA", error=str(error))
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
    figures: dict[str, JobFigures] = {}
    while True:
        figures = {uid: _figures_of(loop.controller, figures.get(uid)) for uid, loop in loops.by_uid.items()}
        update_gauges(list(figures.values()), context)
        await asyncio.sleep(GAUGE_SECONDS)


def _figures_of(controller: JobController, before: JobFigures | None) -> JobFigures:
    obj, expiries = controller.obj, controller.certificates.expiries
    return before.renewed(obj, expiries) if before else JobFigures(obj, expiries)


def update_gauges(jobs: list[JobFigures], context: HubContext) -> None:
    metrics = context.metrics
    metrics.jobs(Counter(job.phase for job in jobs))
    metrics.silos(Counter(map(_state, context.silos.silos.values())))
    metrics.ca_expires(pki.expiry(context.ca.bundle.encode()))
    shown, unlisted = listed(jobs)
    values = {
        (job.obj["metadata"]["namespace"], job.obj["metadata"]["name"]): {**job.values, **curve}
        for job, curve in zip(shown, curve_metrics(shown), strict=True)
    }
    metrics.show(values, unlisted)


def _state(silo: SiloState) -> str:
    if silo.suspended:
        return "Suspended"
    if silo.alive is None:
        return "Invited"  # or added by hand; its agent has never reported
    return "Ready" if silo.alive else "Unknown"
