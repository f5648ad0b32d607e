"""A remark with a code fails the job, unless the failure would reveal something under differential privacy."""

from pathlib import Path

import numpy as np
import pytest

from umbel import Client, Update
from umbel.client.channel.memory import Buffers
from umbel.client.channel.requests import DeclinedReply, TaskRequest, TrainingReply
from umbel.client.checked_client import CheckedClient, SiloInfo
from umbel.client.reporting import notices
from umbel.client.roles import SiloCode
from umbel.common.contracts.failure_codes import FailureCode
from umbel.core.task_batch import JoinedJob
from umbel.sdk.context import Dataset, call_of
from umbel.sdk.metric_rules import MetricRules
from umbel.sdk.reported_metrics import Remark
from umbel.tensors.layout import Layout

MODEL = {"w": np.ones(2, np.float32)}
CODE = FailureCode("Example", "the cause", "the remedy")


class Remarking(Client):
    def __init__(self, remark):
        self.remark = remark

    def fit(self, parameters, ctx):
        call_of(ctx).report.add(self.remark)
        parameters["w"] += 1
        return Update(parameters)


@pytest.mark.parametrize(
    ("has_noise", "of_data", "expected"),
    [
        (False, False, DeclinedReply),
        (False, True, DeclinedReply),
        (True, False, DeclinedReply),
        (True, True, TrainingReply),
    ],
)
def test_only_a_check_of_data_spares_a_private_silo(tmp_path: Path, has_noise: bool, of_data: bool, expected) -> None:
    layout = Layout.of(MODEL)
    job = JoinedJob("uid", 0, {}, layout, metric_rules=MetricRules(has_noise=has_noise))
    app = Remarking(Remark("key", "the detail", CODE, of_data=of_data))
    client = CheckedClient(
        SiloCode(app), SiloInfo("a", Dataset("a"), tmp_path), job, Buffers(layout.empty(), layout.empty()), None
    )
    assert isinstance(client.perform(TaskRequest(train=True, round=1), {}), expected)
    assert [notice.text for notice in notices.read(tmp_path)[0]] == ["the cause (the detail); the remedy"]
