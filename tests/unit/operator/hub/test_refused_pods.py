"""A StatefulSet reports a refused pod only in Events. The job reports it in a condition."""

from dataclasses import replace
from typing import Any

import pytest
from unit.operator.hub.world import NOW, World, federated_job

from umbel_operator.api.conditions import timestamp
from umbel_operator.hub.cache.staleness import Stale
from umbel_operator.hub.control.reader import ApiReader
from umbel_operator.hub.observed import Observed
from umbel_operator.kube import ApiError

FORBIDDEN = 'pods "digits-server-0" is forbidden: exceeded quota: small'
MESSAGE = f"create Pod digits-server-0 in StatefulSet digits-server failed error: {FORBIDDEN}"


def event(at: float, message: str) -> dict[str, Any]:
    return {"metadata": {"creationTimestamp": timestamp(at)}, "lastTimestamp": timestamp(at), "message": message}


class Api:
    """An API server without pods. ``told``: the Events, or the error of a request for them."""

    def __init__(self, told: list[dict[str, Any]] | ApiError) -> None:
        self.told = told

    async def get(self, *_: Any) -> None:
        return None

    async def request(self, method: str, path: str, params: dict[str, str]) -> Any:
        assert (method, path) == ("GET", "/api/v1/namespaces/default/events")
        assert "involvedObject.name=digits-server," in params["fieldSelector"]
        if isinstance(self.told, ApiError):
            raise self.told
        return {"items": self.told}


@pytest.mark.parametrize(
    ("told", "refused"),
    [
        ([event(NOW + 1, "another error: earlier"), event(NOW + 9, MESSAGE)], FORBIDDEN),
        ([event(NOW - 60, MESSAGE)], ""),  # the Event is about an earlier job of that name
        ([], ""),
    ],
)
async def test_the_refusal_is_read_from_events(told: Any, refused: str) -> None:
    job = federated_job()
    job["metadata"]["creationTimestamp"] = timestamp(NOW)
    api: Any = Api(told)
    seen = await ApiReader(api).read(job, Observed(), Stale(False, True, frozenset()), (), ())
    assert seen.pod_refused == refused


def test_the_jobs_condition_contains_the_refusal() -> None:
    class Refused(World):
        def observed(self) -> Observed:
            return replace(super().observed(), pod=None, pod_refused=FORBIDDEN)

    world = Refused()
    world.settle()
    assert world.said("ServerReady") == ("False", "PodRefused")
    assert FORBIDDEN in world.condition("Progressing")["message"]
