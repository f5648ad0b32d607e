"""Prometheus gets a metric's value on the pooled data, from a real server."""

import math
from pathlib import Path

import pytest

from umbel import metrics
from umbel.common.contracts.failure_codes import METRIC_NOT_POOLED
from umbel.wire import umbel_pb2 as pb

from .cohort import SILOS, gathered
from .deployment import deployed, manifest
from .speaking import upload_frames

pytestmark = pytest.mark.process

# Labels and predictions. Three silos find their one positive, and the last finds 2 of its 37: the mean recall is 0.76.
EXAMPLES = [*[([1] + [0] * 39, [1] + [0] * 39)] * 3, ([1] * 37 + [0] * 3, [1] * 2 + [0] * 38)]


async def test_the_metrics_endpoint_has_the_pooled_recall(tmp_path: Path, scheme: str) -> None:
    rounds = {"total": 1, "timeoutSeconds": 300}
    job = manifest(SILOS, rounds=rounds, evaluation={"everyRounds": 1}, metrics=[{"name": "recall"}])
    with deployed(tmp_path, job, scheme) as server:
        async with gathered(server) as cohort:
            members = list(cohort.members.values())
            for member in members:
                await cohort.send(member.silo)
            tasks = [await member.task(pb.EVALUATE) for member in members]
            cohort.settled = True
            for member, task, (labels, predictions) in zip(members, tasks, EXAMPLES, strict=True):
                ack = await member.evaluate(task, len(labels), {"recall": metrics.recall(labels, predictions)})
                assert ack.code == pb.ACCEPTED
            for member in members:
                await member.expect("finished")
            assert server.metrics()["fl_model_metric{metric=recall,phase=evaluate}"] == (3 + 2) / (3 + 37)


async def test_the_server_publishes_no_plain_recall_of_a_client_that_does_not_check(
    tmp_path: Path, scheme: str
) -> None:
    rounds = {"total": 1, "timeoutSeconds": 300}
    job = manifest(SILOS, rounds=rounds, evaluation={"everyRounds": 1}, metrics=[{"name": "recall"}])
    with deployed(tmp_path, job, scheme) as server:
        async with gathered(server) as cohort:
            members = list(cohort.members.values())
            for member in members:
                header = member.header(cohort.task, scalars={"loss": 1.0, "recall": 0.5})
                ack = await member.put(upload_frames(header, cohort.update(member.silo).tobytes()))
                assert ack.code == pb.ACCEPTED
            tasks = [await member.task(pb.EVALUATE) for member in members]
            cohort.settled = True
            assert (await members[0].evaluate(tasks[0], 40, {"recall": 1.0})).code == pb.REJECTED
            for member in members:
                while (message := await member.hear()).WhichOneof("kind") == "cancel":
                    pass
                assert message.finished.reason.startswith(METRIC_NOT_POOLED.name)
            published = server.metrics()
            assert published["fl_model_loss{phase=train}"] == 1
            assert not any("metric=recall" in name and not math.isnan(value) for name, value in published.items())
