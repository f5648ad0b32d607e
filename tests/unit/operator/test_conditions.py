"""A condition keeps the time of its last transition, from which deadlines and times to live are counted."""

import json

import pytest

from umbel_operator.api.conditions import Condition, Status, merge

STORED = '[{"type": "Ready", "status": "True", "reason": "Running", "lastTransitionTime": "1970-01-01T00:00:00Z"}]'


@pytest.mark.parametrize(("status", "since"), [("True", "1970-01-01T00:00:00Z"), ("False", "1970-01-01T00:01:00Z")])
def test_only_another_status_is_a_transition(status: Status, since: str) -> None:
    (merged,) = merge(json.loads(STORED), [Condition("Ready", status, "Other")], generation=1, now=60.0)
    assert (merged["reason"], merged["lastTransitionTime"]) == ("Other", since)
