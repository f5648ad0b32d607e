"""Finds the other pods that use a pod's volume claims, and moves a single pod to their node. See `api.placement`.

Whether a ReadWriteOnce claim attaches to a node depends on its driver, and reading that needs permissions for the whole
cluster. But the attach controller writes an Event into the namespace whenever it attaches a volume, or cannot. So a
claim counts as attached once such an Event names its volume: at the latest when a pod has landed on another node.
"""

import asyncio
import time
from collections.abc import Callable, Collection

from umbel_operator.api import placement
from umbel_operator.api.placement import ClaimUsers, Placement
from umbel_operator.kube.api_errors import ApiError
from umbel_operator.kube.kube import EVENT, POD, PVC, Kube, Object

ATTACH_EVENTS = {"fieldSelector": "source=attachdetach-controller"}
FOLLOW_SECONDS = 1.0  # most single pods have started before their first check
GONE_SECONDS = 0.2


async def find_users(
    kube: Kube,
    namespace: str,
    claims: Collection[str],
    *,
    is_own: Callable[[Object], bool],
    is_pinned: bool,
    selector: str = "",
) -> ClaimUsers:
    """Returns the other pods that use the claims. This is one request unless there are any. Raises ApiError.

    Args:
        is_own: Whether a pod is the one to place, or one of its predecessors.
        is_pinned: Whether that pod is pinned already, possibly by Events that have expired since.
        selector: The labels of the pods that may use the claims.
    """
    listed = await kube.list(POD, namespace, selector=selector)
    pods = [pod for pod in listed if placement.is_active(pod) and not is_own(pod)]
    pods = [pod for pod in pods if not placement.claims_of(pod).isdisjoint(claims)]
    volumes: dict[str, str] = {}  # by the name of their ReadWriteOnce claim
    exclusive = set()
    for name in sorted({name for pod in pods for name in placement.claims_of(pod) if name in claims}):
        claim = await kube.get(PVC, name, namespace) or {}
        spec = claim.get("spec") or {}
        modes = set((claim.get("status") or {}).get("accessModes") or spec.get("accessModes") or ())
        if modes == {"ReadWriteOncePod"}:
            exclusive.add(name)
        elif modes == {"ReadWriteOnce"}:
            volumes[name] = spec.get("volumeName", "")
    events = (await kube.request("GET", EVENT.path(namespace), params=ATTACH_EVENTS))["items"] if volumes else []
    words = {word for event in events for word in event.get("message", "").split()}
    attached = {name for name, volume in volumes.items() if is_pinned or f'"{volume}"' in words}
    failed = (event["involvedObject"].get("uid") for event in events if event.get("reason") == "FailedAttachVolume")
    return ClaimUsers(
        pods=[pod for pod in pods if not placement.claims_of(pod).isdisjoint({*volumes, *exclusive})],
        attached=frozenset(attached),
        exclusive=frozenset(exclusive),
        unattached=frozenset(filter(None, failed)),
    )


class ClaimFollower:
    """Keeps a pod without a controller on the node of its claims, until it has started.

    Args:
        manifest: The pod as it was created. Its ``nodeName``, if any, holds only for that first attempt.
    """

    def __init__(self, kube: Kube, manifest: Object) -> None:
        self._kube = kube
        self._manifest = {**manifest, "spec": {key: v for key, v in manifest["spec"].items() if key != "nodeName"}}
        self._bypasses_scheduler = "nodeName" in manifest["spec"]
        self._name = manifest["metadata"]["name"]
        self._namespace = manifest["metadata"]["namespace"]
        self._next_check = time.monotonic() + FOLLOW_SECONDS
        self._placement = Placement()

    @property
    def holder(self) -> str:
        """The name of the pod for whose claim this pod waits; "" if there is none."""
        return self._placement.holder

    async def has_to_move(self, pod: Object) -> bool:
        """Whether the pod, as the API server has it now, needs `move`. Raises ApiError."""
        claims = placement.claims_of(self._manifest)
        if not (claims and placement.is_active(pod) and placement.can_move(pod)):
            self._placement = Placement()
            # A full node rejects a pod, whereas the scheduler lets it wait.
            return self._bypasses_scheduler and str(pod["status"].get("reason")).startswith("OutOf")
        if time.monotonic() < self._next_check:
            return False
        pin = placement.pin_of(pod)
        try:
            users = await find_users(self._kube, self._namespace, claims, is_own=self._is_own, is_pinned=bool(pin))
        except ApiError as error:
            if error.status != 403:
                raise
            users = ClaimUsers()  # most pods need no move, so these permissions are optional
        self._placement = placement.place(pod, pin, users)
        self._next_check = time.monotonic() + (placement.CHECK_SECONDS if pin else FOLLOW_SECONDS)
        return self._placement.node != pin

    async def move(self) -> Object:
        """Replaces the pod by one of the same name, and returns that. Raises ApiError."""
        await self._kube.delete(POD, self._name, self._namespace, grace_seconds=0)
        while await self._kube.get(POD, self._name, self._namespace) is not None:  # noqa: ASYNC110 - for finalizers
            await asyncio.sleep(GONE_SECONDS)
        self._bypasses_scheduler = False
        self._placement = Placement(self._placement.node)
        self._next_check = time.monotonic() + FOLLOW_SECONDS
        return await self._kube.create(placement.with_pin(self._manifest, self._placement.node))

    def _is_own(self, pod: Object) -> bool:
        return bool(pod["metadata"]["name"] == self._name)
