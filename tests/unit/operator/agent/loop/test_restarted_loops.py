"""The agent restarts a background loop that fails, and logs a traceback only for a bug."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from umbel_operator.agent.loop import agent
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.service import logs


async def test_an_unusable_state_directory_logs_no_traceback(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(agent.Backoff, "next", lambda _: 0)
    monkeypatch.setattr(logs, "logger", logger := Mock())
    unusable = BackendError("StateDirectoryUnusable", "the state directory cannot be used", temporary=False)
    with pytest.raises(asyncio.CancelledError):
        await agent._keep_running(AsyncMock(side_effect=[unusable, KeyError("a bug"), asyncio.CancelledError]))
    disk, bug = (call.kwargs for call in logger.log.call_args_list)
    assert disk == {"extra": {"fields": {"reason": "StateDirectoryUnusable"}}, "exc_info": False}
    assert bug["exc_info"]
