"""A scheduler's command that hangs is killed, and leaves nothing open in the agent."""

import os

import psutil
import pytest

from umbel_operator.agent.backends.slurm.scheduler import command


async def test_a_killed_command_leaves_no_pipe_open(monkeypatch: pytest.MonkeyPatch) -> None:
    """The child in its own session outlives the command, so the pipes close after the command has ended."""
    script = 'setsid sh -c "while kill -0 $$; do sleep 0.05; done" 2>/dev/null & exec sleep 60'
    monkeypatch.setattr(command, "PIPE_SECONDS", 60)
    before = psutil.Process().num_fds()
    with pytest.raises(command.TimedOut):
        await command.run(["sh", "-c", script], environment=os.environ, seconds=0.3)
    assert psutil.Process().num_fds() <= before
