"""Lets an agent notice its administrator's answers at once."""

import pytest
from unit.operator.agent.impatient_agent import Impatient

from umbel_operator.agent.loop import worker
from umbel_operator.agent.storage import approvals as store
from umbel_operator.agent.storage import audit_record

ALLOWED, PENDING = "PolicyAllows", "ApprovalPending"


@pytest.fixture(autouse=True)
def fast(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker, "SETTLE_SECONDS", 0.0)
    monkeypatch.setattr(store, "POLL_SECONDS", 0.01)
    monkeypatch.setattr(audit_record, "BackendError", Impatient)
