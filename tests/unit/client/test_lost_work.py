"""A call that hangs, a full disk, and an algorithm that the silo has not allowed."""

import asyncio
import contextlib
from pathlib import Path

import numpy as np
import pytest

from umbel.client.channel.process import CodeFault, DiskFault, Process
from umbel.client.channel.requests import ClientSetup
from umbel.client.protocol.running_task import RunningTask, TaskWork
from umbel.client.reporting import notices
from umbel.client.work import user_code
from umbel.server.messages import layout
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb

pytestmark = pytest.mark.process

MODEL = layout(Layout.of({"w": np.zeros(1)}))
CLIENT = """
import resource, threading, numpy as np, umbel

class Troubled(umbel.Client):
    def num_examples(self, ctx):
        return 1
    def fit(self, parameters, ctx):
        if ctx.round == 1:
            threading.Event().wait()
        if ctx.round == 3:  # a limit on files stands in for a full disk
            resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))
            ctx.state["large"] = np.zeros(1 << 18)
        return umbel.Update({"w": parameters["w"] + 1})

app = Troubled()
"""


@contextlib.asynccontextmanager
async def joined(folder: Path, algorithm: str = ""):
    (folder / "troubled.py").write_text(CLIENT)
    code = user_code.UserCode(Process(ClientSetup("troubled:app", "a", str(folder), paths=(str(folder),))), folder)
    try:
        await code.begin()
        await code.join(pb.Welcome(job_uid="u", model_layout=MODEL, update_layout=MODEL, algorithm={"name": algorithm}))
        yield code
    finally:
        await code.close()


def task(round_: int) -> RunningTask:
    now = asyncio.get_running_loop().time()
    return RunningTask(pb.Task(phase=pb.TRAIN, round=round_), now, TaskWork(due_at=now))


async def test_after_a_call_that_hangs_the_next_task_gets_a_new_process(tmp_path, monkeypatch):
    monkeypatch.setattr(user_code, "MIN_OVERRUN_SECONDS", 0.1)
    async with joined(tmp_path) as code:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(code.perform(task(1)), 0.01)
        await code.idle()
        assert (await code.perform(task(2))).round == 2


async def test_a_full_disk_is_not_blamed_on_the_code(tmp_path):
    async with joined(tmp_path) as code:
        declined = await code.perform(task(3))
        assert isinstance(declined, pb.Decline)
        assert not declined.HasField("failure")
        assert isinstance(await code.perform(task(4)), pb.UpdateHeader)
    assert "(File too large); free up disk space" in notices.read(tmp_path)[0][0].text


async def test_a_damaged_header_is_named_in_a_notice(tmp_path):
    (tmp_path / "private-pending.safetensors").write_bytes(b"no header")
    with pytest.raises(DiskFault):
        async with joined(tmp_path):
            pass
    (notice,), _ = notices.read(tmp_path)
    assert "private-pending.safetensors is corrupt or missing; stop the client, and restore" in notice.text


async def test_a_server_cannot_have_a_module_of_its_choice_imported(tmp_path):
    (tmp_path / "other.py").write_text("open(__file__ + '.imported', 'w').close()")
    with pytest.raises(CodeFault, match=r"wants to run other:Own in this silo; .* --algorithm"):
        async with joined(tmp_path, "other:Own"):
            pass
    assert not (tmp_path / "other.py.imported").exists()
