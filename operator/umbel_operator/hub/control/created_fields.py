"""Makes the fields of an object that was created removable by a server-side apply.

An apply removes only fields that an earlier apply has written, and the API server records the fields of a newly created
object as an update. So before such an object is changed, that record is rewritten as an apply.
"""

from collections.abc import Sequence
from typing import Any

from umbel_operator.api.common_labels import keep_labels
from umbel_operator.kube import Kind, Kube, Object


async def count_as_applied(kube: Kube, kind: Kind, name: str, namespace: str, manager: str) -> None:
    """Rewrites an object's managed fields, so that the fields created by ``manager`` count as applied.

    Raises:
        ApiError: With status 409, if the object changes meanwhile.
    """
    live = await kube.get(kind, name, namespace)
    if live is None:
        return
    meta = live["metadata"]
    owners = with_one_apply(meta.get("managedFields") or [], manager)
    if owners is not None:
        body = {"metadata": {"managedFields": owners, "resourceVersion": meta["resourceVersion"]}}
        await kube.patch(kind, name, namespace, keep_labels(body, live))


def with_one_apply(owners: Sequence[Object], manager: str) -> list[Object] | None:
    """Returns the owners of an object's fields, with all that ``manager`` has written as one apply. Returns None if
    there is nothing to change."""
    manager_entries = [owner for owner in owners if owner["manager"] == manager and not owner.get("subresource")]
    if all(owner["operation"] == "Apply" for owner in manager_entries):
        return None
    fields: dict[str, Any] = {}
    for owner in manager_entries:
        fields = _merge_field_trees(fields, owner["fieldsV1"])
    return [
        *(owner for owner in owners if owner not in manager_entries),
        {**manager_entries[-1], "operation": "Apply", "fieldsV1": fields},
    ]


def _merge_field_trees(one: dict[str, Any], other: dict[str, Any]) -> dict[str, Any]:
    """Returns the fields of both trees."""
    return {**one, **{name: _merge_field_trees(one.get(name, {}), below) for name, below in other.items()}}
