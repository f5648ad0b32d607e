"""The operator's Lease: only its holder reconciles, and its renewals are the heartbeat that proves the watches alive.

A second operator waits until the Lease is released or has expired. The holder stops writing before that can happen,
and ends if it finds another holder. It does not end while the API server is away, however long that lasts. All times
in the Lease are by the API server's clock, which both operators can read.

A renewal has to come back on a watch. A process whose watches have silently died still answers a simple probe, but it
does not pass this check.
"""

import asyncio
import contextlib
import datetime
import math
import os
import secrets
import socket
import time
from collections import deque
from collections.abc import Mapping

from umbel.errors import CliError
from umbel_operator.api import common_labels, names
from umbel_operator.api.conditions import seconds, timestamp
from umbel_operator.kube import LEASE, ApiError, Kube, Object
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs
from umbel_operator.service.health import DEAF_SECONDS, HEARTBEAT, IDLE_SINCE

BEAT_SECONDS = 5.0
WRITE_SECONDS = 15.0  # after a renewal; the rest of the Lease's duration is for writes that are on their way
LEASE_SECONDS = 20
SELECTOR = f"{names.COMPONENT}=operator"


class LeaseLost(CliError):
    """Another operator has taken over. What this one has cached is out of date, so it has to end."""


class OperatorLease:
    """The Lease as one operator sees it.

    Attributes:
        acquired: Is set once this operator holds the Lease.
        echoed: When the watch last returned one of this operator's latest renewals, by the monotonic clock.
        idle_since: The Unix time since which this operator has been unable to reconcile, for `umbel status`.
    """

    def __init__(self, kube: Kube, namespace: str, *, labels: Mapping[str, str] | None = None) -> None:
        self._common_labels = labels
        self.acquired = asyncio.Event()
        self.echoed = time.monotonic()
        self.idle_since: float | None = None
        self._kube = kube
        self._namespace = namespace
        self._identity = f"{socket.gethostname()}_{os.getpid()}_{secrets.token_hex(4)}"
        self._version = ""  # the Lease's resource version after this operator's last write
        self._renewed = -math.inf  # when that write was sent, by the monotonic clock
        self._sent: deque[str] = deque(maxlen=4)  # the times in the latest renewals
        self._heard = ""
        self._unheard = 0  # how many renewals the API server has accepted since the last one that came back
        self._released = asyncio.Event()
        self._last_logged = ""

    async def run(self) -> None:
        """Waits for the Lease, and then renews it forever. Raises LeaseLost."""
        while True:
            self._released.clear()
            pause = await self.beat()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await self._released.wait()

    async def beat(self) -> float:
        """Renews the Lease, or takes it if it is free. Returns the seconds until the next call. Raises LeaseLost."""
        try:
            async with asyncio.timeout(WRITE_SECONDS):
                if self._version and await self._write(self._version):
                    return BEAT_SECONDS
                return await self._take_if_free()
        except (ApiError, AccessError, TimeoutError) as error:
            why = str(error) or f"the API server did not answer within {WRITE_SECONDS:g} s"
            self._log_once("the operator's Lease was not written; nothing is reconciled without it", why)
            return BEAT_SECONDS / 2

    async def _take_if_free(self) -> float:
        leases = await self._kube.list(LEASE, self._namespace)
        lease = next((each for each in leases if each["metadata"]["name"] == HEARTBEAT), None)
        holder = ((lease or {}).get("spec") or {}).get("holderIdentity") or ""
        # This operator is the holder itself if the answer to its last renewal was lost.
        if lease is not None and holder != self._identity:
            if self.acquired.is_set():
                self._renewed = -math.inf
                raise LeaseLost(
                    f"the Lease {HEARTBEAT} was taken over by {holder or 'another operator'}; this operator is exiting"
                )
            seconds_left = self._seconds_left(lease["spec"]) if holder and not _has_ended_here(holder) else 0.0
            if seconds_left > 0:
                self._log_once("waiting for the operator's Lease", f"it is held by {holder}")
                return seconds_left
        is_written = await self._write(lease["metadata"]["resourceVersion"] if lease else "")
        return BEAT_SECONDS if is_written else BEAT_SECONDS / 10

    def _seconds_left(self, spec: Object) -> float:
        duration = spec.get("leaseDurationSeconds") or 0
        renewed = seconds(spec["renewTime"]) if spec.get("renewTime") else 0.0
        return float(min(duration, renewed + duration - self._kube.now()))

    async def _write(self, version: str) -> bool:
        """Writes this version of the Lease, or without one creates it. Returns False if somebody else was faster."""
        began = time.monotonic()
        renewal = datetime.datetime.fromtimestamp(self._kube.now(), datetime.UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        self._sent.append(renewal)
        labels = {names.MANAGED_BY: "umbel", names.COMPONENT: "operator"}
        metadata: Object = {"name": HEARTBEAT, "namespace": self._namespace, "labels": labels}
        common = self._common_labels  # noted for the commands, which label what they create
        noted = {common_labels.ANNOTATION: common_labels.to_text(common) if common else None}
        spec = {"holderIdentity": self._identity, "leaseDurationSeconds": LEASE_SECONDS, "renewTime": renewal}
        try:
            if version:
                annotations = {**noted, IDLE_SINCE: self.idle_since and timestamp(self.idle_since)}  # None removes it
                patch = {"metadata": {**metadata, "annotations": annotations, "resourceVersion": version}, "spec": spec}
                written = await self._kube.patch(LEASE, HEARTBEAT, self._namespace, patch)
            else:
                metadata |= {"annotations": noted} if common else {}
                lease = {"apiVersion": LEASE.api_version, "kind": LEASE.kind, "metadata": metadata, "spec": spec}
                written = await self._kube.create(lease, manager=names.HUB_MANAGER)
        except ApiError as error:
            if error.status != 409:
                raise
            return False
        if written is None:
            return False
        self._version = written["metadata"]["resourceVersion"]
        self._renewed = began
        self._last_logged = ""
        if self._heard != renewal:
            self._unheard += 1
        self.acquired.set()
        return True

    async def release(self) -> None:
        """Lets a waiting operator take over at once. Call it when nothing else writes any more."""
        if self._version:
            patch = {"metadata": {"resourceVersion": self._version}, "spec": {"holderIdentity": None}}
            with contextlib.suppress(ApiError, AccessError, TimeoutError):
                async with asyncio.timeout(BEAT_SECONDS):
                    await self._kube.patch(LEASE, HEARTBEAT, self._namespace, patch)

    def check_write(self, path: str) -> None:
        """Checks that this operator may send a write request to the URL path ``path``.

        An operator that still waits for the Lease answers silos that join, and may write for them.

        Raises:
            ApiError: If this operator has held the Lease, and another operator may hold it by now.
        """
        is_overdue = self.acquired.is_set() and time.monotonic() > self._renewed + WRITE_SECONDS
        if is_overdue and not path.startswith(LEASE.path(self._namespace)):
            raise ApiError(0, "LeaseExpired", "the operator writes nothing until it has renewed its Lease")

    async def listen(self) -> None:
        """Watches the Lease, forever."""
        async for change, item in self._kube.watch(LEASE, self._namespace, selector=SELECTOR):
            spec = item.get("spec") or {}
            if spec.get("renewTime") in self._sent:
                self._heard = spec["renewTime"]
                self._unheard = 0
                self.echoed = time.monotonic()
            elif change != "SYNCED" and not spec.get("holderIdentity"):
                self._released.set()

    def alive(self) -> bool:
        """Returns False if the renewals of more than ``DEAF_SECONDS`` were written and none has come back. They are
        counted, not timed, because an outage of the API server is no reason for a restart, however long it lasts."""
        return self._unheard * BEAT_SECONDS <= DEAF_SECONDS

    def _log_once(self, message: str, error: str) -> None:
        if self._last_logged != message:
            self._last_logged = message
            logs.warning(message, error=error)


def _has_ended_here(holder: str) -> bool:
    """Whether the holder was a process of this machine or pod that is gone, so that a restart need not wait for it."""
    host, _, rest = holder.partition("_")
    pid = rest.partition("_")[0]
    if host != socket.gethostname() or not pid.isdecimal():
        return False
    try:
        os.kill(int(pid), 0)
    except ProcessLookupError:
        return True
    except PermissionError, OverflowError:
        return False
    return int(pid) == os.getpid()  # in a container, every start has the same number
