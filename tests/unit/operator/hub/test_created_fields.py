"""What was written when an object was created can be removed by a later apply."""

from typing import Any

from umbel_operator.hub.control.created_fields import with_one_apply


def owner(manager: str, operation: str, *fields: str, **more: str) -> dict[str, Any]:
    paths = {f"f:{field}": {} for field in fields}
    return {"manager": manager, "operation": operation, "fieldsV1": {"f:metadata": paths}, **more}


def test_the_creation_and_later_applies_become_one_apply() -> None:
    others = [owner("cloud", "Update", "status"), owner("hub", "Update", "a", subresource="status")]
    owners = [owner("hub", "Update", "a", "b"), *others, owner("hub", "Apply", "b", "c")]
    assert with_one_apply(owners, "hub") == [*others, owner("hub", "Apply", "a", "b", "c")]


def test_nothing_changes_without_an_update_of_ours() -> None:
    assert with_one_apply([owner("cloud", "Update", "a"), owner("hub", "Apply", "b")], "hub") is None
    assert with_one_apply([], "hub") is None
