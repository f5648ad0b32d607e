"""A silo that has lost its state fails the job only if the server's sums still include that state."""

from pathlib import Path

import numpy as np
import pytest

from umbel import Client, Proximal, Update
from umbel.client.channel.memory import Buffers
from umbel.client.channel.requests import TaskRequest, TrainingReply
from umbel.client.checked_client import CheckedClient, SiloInfo
from umbel.client.roles import SiloCode
from umbel.client.storage.client_files import ClientFiles
from umbel.core.task_batch import JoinedJob
from umbel.sdk.context import Dataset
from umbel.tensors.layout import Layout

PARAMETERS = {"clientLearningRate": 0.1, "serverLearningRate": 1.0}
SCAFFOLD = {"algorithm": "SCAFFOLD", "parameters": PARAMETERS, "broadcasts": ("control",), "replies": ("change",)}


class Descending(Client):
    def fit(self, parameters, ctx):
        terms = Proximal(parameters, ctx)
        for _ in ctx.steps([0]):
            parameters["w"] -= 0.1 * (1 + terms.gradient("w", parameters["w"]))
        return Update(parameters)


@pytest.mark.parametrize(
    ("strategy", "receipt", "code"), [(SCAFFOLD, 7, "StrategyStateLost"), (SCAFFOLD, 0, None), ({}, 7, None)]
)
def test_a_lost_control_variate_fails_the_job(tmp_path: Path, strategy: dict, receipt: int, code: str | None) -> None:
    job = JoinedJob("uid", 0, {}, Layout.of({"w": np.ones(2, np.float32)}), **strategy)
    broadcast, reply = np.zeros(job.query.broadcast.nbytes, np.uint8), np.zeros(job.reply_bytes, np.uint8)
    buffers = Buffers(broadcast, job.model.empty(), reply if job.replies else None)
    client = CheckedClient(
        SiloCode(Descending()), SiloInfo("a", Dataset("a"), tmp_path), job, buffers, ClientFiles(tmp_path, "uid")
    )
    # The server's receipt says that it has committed a state, but the silo's folder is empty.
    result = client.perform(TaskRequest(train=True, round=2, receipt=receipt, committed_round=1), {})
    assert (None if isinstance(result, TrainingReply) else result.failure["code"]) == code
