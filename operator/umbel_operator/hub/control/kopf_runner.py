"""Runs kopf, which watches the FederatedJobs and calls the `handlers`.

kopf gives up for good after one answer 401, or after an error in a watch. It is started again then, and the loops of
all jobs go on meanwhile. `kopf.operator` is not used, because it would end everything else in this process, too.
"""

import asyncio
import contextlib
import signal
import threading
import time
from collections.abc import Collection, Iterable
from typing import Any

import kopf

from umbel.common.backoff import Backoff
from umbel_operator.api import names
from umbel_operator.kube.connection import session
from umbel_operator.kube.kubeconfig import Access
from umbel_operator.service import logs

IDENTITY: Any = names.HUB_MANAGER  # without it kopf asks for the user's name, which the user of a pod does not have


async def run(registry: kopf.OperatorRegistry, settings: kopf.OperatorSettings, stop: asyncio.Event) -> None:
    """Returns after ``stop`` is set."""
    pauses = Backoff()
    while not stop.is_set():
        began = time.monotonic()
        tasks = await kopf.spawn_tasks(
            registry=registry, settings=settings, clusterwide=True, standalone=True, stop_flag=stop, identity=IDENTITY
        )
        _handle_signals(stop)  # kopf has replaced the handlers
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            errors = await _end(tasks)
        if stop.is_set():
            return
        pause = pauses.after(time.monotonic() - began)
        logs.warning("the job watch failed; restarting it", seconds=round(pause, 1), error=errors)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(pause):
                await stop.wait()


async def _end(tasks: Collection[asyncio.Task[Any]]) -> str:
    """Cancels the tasks and returns their errors in one line."""
    for task in tasks:
        task.cancel()
    results = await asyncio.gather(*tasks, return_exceptions=True)
    errors = [error for error in results if isinstance(error, Exception)]
    return "; ".join(dict.fromkeys(f"{type(error).__name__}: {error}" for error in errors))


def _handle_signals(stop: asyncio.Event) -> None:
    if threading.current_thread() is threading.main_thread():
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, stop.set)


# ---- kopf's settings


class NoDiffs(kopf.DiffBaseStorage):
    """A storage for kopf that keeps no copy of an object, because no handler needs the difference to the last
    version."""

    def build(self, *, body: kopf.Body, extra_fields: Iterable[kopf.FieldSpec] | None = None) -> kopf.BodyEssence:
        return kopf.BodyEssence()

    def fetch(self, *, body: kopf.Body) -> kopf.BodyEssence | None:
        return self.build(body=body)

    def store(self, *, body: kopf.Body, patch: kopf.Patch, essence: kopf.BodyEssence) -> None:
        return None


def kopf_settings() -> kopf.OperatorSettings:
    made = kopf.OperatorSettings()
    made.persistence.finalizer = names.FINALIZER
    made.persistence.diffbase_storage = NoDiffs()
    made.persistence.progress_storage = kopf.AnnotationsProgressStorage(prefix=names.PREFIX)
    made.posting.enabled = False  # the operator records its own Events
    made.peering.standalone = True
    made.scanning.disabled = True
    made.background.cancellation_polling = 2.0
    made.watching.server_timeout = 300  # an integer, because kopf copies it into the query
    made.networking.request_timeout = 30.0
    return made


def kopf_session(access: Access) -> kopf.AiohttpSession:
    """Makes kopf use the same proxy, CAs and server name as the operator's other requests."""
    return kopf.AiohttpSession(
        aiohttp_session=session(access), server=access.server, default_namespace=access.namespace
    )
