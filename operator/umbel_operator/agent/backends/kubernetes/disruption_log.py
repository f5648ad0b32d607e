"""Remembers each client's last evicted pod, and logs the details of disruptions, which the hub must not learn."""

from collections.abc import Iterable

from umbel.status.reasons import RECOVER_NODE
from umbel_operator.agent.backends.kubernetes.disruptions import changed_at, is_on_lost_node
from umbel_operator.agent.values.plan import Object
from umbel_operator.api.evictions import find_eviction
from umbel_operator.service import logs


class DisruptionLog:
    """What the agent has seen of disruptions, by the client's name. Each one is logged once."""

    def __init__(self) -> None:
        self._evicted: dict[str, Object] = {}
        self._lost_nodes: dict[str, set[str]] = {}

    def last_evicted(self, client: str) -> Object | None:
        return self._evicted.get(client)

    def note_pod(self, client: str, pod: Object) -> None:
        """Takes a pod from the watch. An evicted pod may be gone before the next list."""
        cause = find_eviction(pod)
        last = self._evicted.get(client)
        if not cause or (last is not None and changed_at(pod) < changed_at(last)):
            return
        self._evicted[client] = pod
        name = pod["metadata"]["name"]
        if last is None or last["metadata"]["name"] != name:
            details = pod["status"].get("message", "")
            logs.warning("a client's pod was evicted", client=client, name=name, reason=cause, error=details)

    def note_lost_nodes(self, client: str, pods: Iterable[Object], now: float) -> None:
        lost = {pod["spec"]["nodeName"] for pod in pods if is_on_lost_node(pod, now)}
        for node in sorted(lost - self._lost_nodes.pop(client, set())):
            logs.warning(f"a client's node does not answer; {RECOVER_NODE}", client=client, name=node)
        if lost:
            self._lost_nodes[client] = lost

    def forget(self, client: str) -> None:
        self._evicted.pop(client, None)
