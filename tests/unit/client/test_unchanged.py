"""A silo's people learn that a training has changed nothing."""

from pathlib import Path

import numpy as np
import pytest

from umbel import Client, Update
from umbel.client.channel.memory import Buffers
from umbel.client.channel.requests import TaskRequest, TrainingReply
from umbel.client.checked_client import CheckedClient, SiloInfo
from umbel.client.reporting import notices
from umbel.client.roles import SiloCode
from umbel.client.storage.client_files import ClientFiles
from umbel.core.task_batch import JoinedJob
from umbel.sdk.context import Dataset
from umbel.tensors.layout import Layout

MODEL = {"w": np.ones(40_000, np.float32), "head.w": np.ones(2, np.float32), "seen": np.zeros((), np.int64)}


class Changing(Client):
    """Adds 1 to one value of one tensor."""

    def __init__(self, name):
        self.name = name

    def initial(self, ctx):
        return MODEL

    def num_examples(self, ctx):
        return 1

    def fit(self, parameters, ctx):
        parameters[self.name].reshape(-1)[-1] += 1
        return Update(parameters)


@pytest.mark.parametrize(("changed", "told"), [("w", 0), ("head.w", 0), ("seen", 1)])
def test_a_model_that_came_back_unchanged_is_told_once(tmp_path: Path, changed: str, told: int) -> None:
    shared = Layout.of(MODEL).without(["head.*"])
    copy = Buffers(shared.empty(), shared.empty())
    job = JoinedJob("uid", 0, {}, shared, ("head.*",))
    client = CheckedClient(
        SiloCode(Changing(changed)), SiloInfo("a", Dataset("a"), tmp_path), job, copy, ClientFiles(tmp_path, "uid")
    )
    for round_ in (1, 2):
        task = TaskRequest(train=True, round=round_)
        assert isinstance(client.perform(task, client.files.state_for(task)), TrainingReply)
    assert [notice.kind for notice in notices.read(tmp_path)[0]] == [notices.MODEL] * told
