"""The cache keeps little of an object, but all of its content until a pass has compared it."""

from typing import Any

from umbel_operator.api.digest import same, stamped
from umbel_operator.hub.cache.trim import trimmed, with_settled
from umbel_operator.hub.observed import Observed, key

WANTED: dict[str, Any] = {
    "apiVersion": "v1",
    "kind": "Service",
    "metadata": {"name": "digits-server", "namespace": "default"},
    "spec": {"type": "NodePort", "selector": {"app": "digits"}},
}


def live(**spec: Any) -> dict[str, Any]:
    return {**stamped(WANTED), "spec": {**WANTED["spec"], "clusterIP": "10.96.0.9", **spec}}


def test_an_object_that_another_process_applied_is_compared_by_its_content() -> None:
    assert same(WANTED, trimmed(live(), compare=True), None)
    assert not same(WANTED, trimmed(live(selector={"app": "other"}), compare=True), None)


def test_a_compared_object_is_known_by_its_digest() -> None:
    place = key(WANTED)
    applied: dict[Any, Any] = {}
    first = Observed(objects={place: trimmed(live(), compare=True)})
    after = with_settled(first, [place], applied)
    assert after.objects[place] == trimmed(live())
    assert same(WANTED, trimmed(live()), applied[place])
    assert not same(WANTED, trimmed(live(selector={"app": "other"})), applied[place])
    assert with_settled(after, [place], {}) is after


def test_an_object_that_was_not_compared_keeps_its_content() -> None:
    first = Observed(objects={key(WANTED): trimmed(live(), compare=True)})
    assert with_settled(first, [], {}) is first
