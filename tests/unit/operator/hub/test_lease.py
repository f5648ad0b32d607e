"""What the operator logs about its Lease. The tests with an API server are in tests/api."""

from typing import Any

import pytest

from umbel_operator.hub import lease
from umbel_operator.service import logs


class SilentApiServer:
    async def list(self, *arguments: object) -> None:
        raise TimeoutError  # without a text, as from asyncio.timeout


async def test_a_write_that_times_out_is_logged_with_its_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    errors: list[str] = []
    monkeypatch.setattr(logs, "warning", lambda message, error: errors.append(error))
    kube: Any = SilentApiServer()
    await lease.OperatorLease(kube, "umbel-system").beat()
    assert errors == ["the API server did not answer within 15 s"]
