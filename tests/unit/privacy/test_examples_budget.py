"""A silo keeps to its budget for examples by itself, and lets no number leave without noise."""

import math
from pathlib import Path

import numpy as np
import pytest

import umbel
from umbel.client.channel.memory import Buffers
from umbel.client.channel.requests import TaskRequest
from umbel.client.checked_client import CheckedClient, SiloInfo
from umbel.client.privacy.protection import Protection
from umbel.client.protocol.running_task import RunningTask
from umbel.client.roles import SiloCode
from umbel.core import example_dp
from umbel.core.task_batch import JoinedJob
from umbel.job import parse, resolve
from umbel.privacy.noise import Noise
from umbel.privacy.rdp_accountant import BudgetPlan, gaussian_epsilon
from umbel.privacy.stored_budget import FILE, StoredBudget
from umbel.privacy.terms import JobTerms, NoiseTerms, PrivacyFile
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.sdk.context import Context, Dataset
from umbel.server import messages
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb

from ..rounds import play

PLAN = BudgetPlan.of(10, 10)


def spend_all(folder: Path, round_: int = 1) -> int:
    """Spends what is left, with a restart before each attempt. Returns the number of attempts."""
    left = 0
    while (budget := StoredBudget(folder, PLAN)).has_room("trainings", round_):
        budget.charge("trainings", round_)
        left += 1
    return left


def test_the_count_survives_restarts_and_ignores_the_servers_round(tmp_path: Path) -> None:
    assert spend_all(tmp_path) == 10 + 1, "ten rounds and one repeat"
    assert spend_all(tmp_path) == 0


def test_a_damaged_count_is_spent_and_a_missing_one_has_all_earlier_rounds(tmp_path: Path) -> None:
    assert spend_all(tmp_path, round_=8) == 11 - 7
    (tmp_path / FILE).write_text("{")
    assert spend_all(tmp_path) == 0


def test_metrics_get_the_noise_of_their_share_and_others_stay() -> None:
    ranges = {"loss": (-math.inf, math.inf), "accuracy": (0.0, 1.0), "f1": (0.0, 1.0), "error": (0.0, 1.0)}
    noise = Noise(NoiseTerms("Example", 8.0, 1e-5, 1.0, 0, 10))
    job = JoinedJob("", 0, {}, Layout.of({"w": np.zeros(1)}), ranges=ranges, noise=noise)
    metrics = {"loss": 1.0, "accuracy": 0.9, "error": 0.1, "f1": umbel.metrics.f1([0, 1], [0, 1])}
    sent = [example_dp.noised(job.noise, job.ranges, 500, metrics) for _ in range(4000)]
    assert {name for it in sent for name in it} == {"accuracy"}
    values = np.array([it["accuracy"] for it in sent])
    multiplier = values.std() * 500
    assert values.mean() == pytest.approx(0.9, abs=0.001)
    sharing = 3  # the metrics with a range, whether or not a silo sends them
    assert gaussian_epsilon(sharing * 11 / multiplier**2, 1e-5) == pytest.approx(8.0, rel=0.08)
    assert not example_dp.noised(job.noise, {"accuracy": (0.9, 0.901)}, 500, metrics)


def test_a_client_that_umbel_cannot_train_by_dp_sgd_is_refused() -> None:
    with pytest.raises(umbel.Unsupported, match=r"needs a client from `umbel\.torch\.federate`"):
        example_dp.check(object(), Noise(NoiseTerms("Example", 1.0, 1e-5, 1.0, 1, 0)), Context())


def test_the_job_ends_when_too_many_silos_have_spent_their_budget() -> None:
    budget = {"unit": "Example", "epsilon": 1, "delta": 1e-6, "clip": 1}
    played = play.Play(play.job(privacy={"differentialPrivacy": budget}))
    for number in range(4):
        played.tell(ev.Joined(f"s{number}", number + 1, 10))
    played.tell(ev.Declined("s0", 1, 1, False, "DECLINE_BUDGET_SPENT"))
    actions = played.tell(ev.Declined("s1", 1, 1, False, "DECLINE_BUDGET_SPENT"))
    assert [(it.outcome, it.reason) for it in actions if isinstance(it, do.Finish)] == [("Failed", "BudgetSpent")]


class Claiming(umbel.Client):
    """Stands in for the torch adapter, which test_dp_sgd.py tests."""

    ensures = True

    def initial(self, ctx):
        return {"w": np.zeros(1)}

    def num_examples(self, ctx):
        return 20

    def training_loss(self, parameters, ctx):
        return 0.25

    def fit(self, parameters, ctx):
        umbel.sdk.context.call_of(ctx).dp_sgd.noise_multiplier = 1.0 if self.ensures else None
        return umbel.Update({"w": parameters["w"] + 1}, {"loss": 0.25})


def test_a_training_sends_no_number_even_if_the_server_asks_and_nothing_without_dp_sgd(tmp_path: Path) -> None:
    layout, app = Layout.of({"w": np.zeros(1)}), Claiming()
    job = JoinedJob("", 0, {}, layout, noise=Noise(NoiseTerms("Example", 1.0, 1e-5, 1.0, 1, 0)))
    client = CheckedClient(
        SiloCode(app), SiloInfo("a", Dataset("d"), tmp_path), job, Buffers(layout.empty(), layout.empty()), None
    )
    task = TaskRequest(train=True, round=1, training_loss=True)
    assert client.perform(task, {}).scalars == {}
    app.ensures = False
    assert client.perform(task, {}).unsupported


async def test_a_task_is_charged_before_it_begins(tmp_path: Path) -> None:
    job = play.job(privacy={"differentialPrivacy": {"unit": "Example", "epsilon": 1, "delta": 1e-6, "clip": 1}})
    (tmp_path / "privacy.json").write_text(PrivacyFile(JobTerms.of(job)).text)
    works = [RunningTask(pb.Task(phase=pb.TRAIN, round=1), 0.0) for _ in range(4)]
    for number, work in enumerate(works):  # each after a restart, for which the server names another job
        (protection := Protection(tmp_path / "privacy.json", "s0", tmp_path)).join(f"uid-{number}")
        await protection.admits(work)
    *admitted, declined = works  # the budget has two rounds and one repeat
    assert all(work.reply is None for work in admitted)
    assert declined.reply.reason == pb.DECLINE_BUDGET_SPENT


@pytest.mark.parametrize("unit", ["Example", "Member"])
@pytest.mark.parametrize(("silo", "approved"), [("s0", 18), ("s1", 65)])
def test_the_server_cannot_select_rows_by_another_config(silo: str, approved: int, unit: str, tmp_path: Path) -> None:
    spec = {
        "app": {"client": "demo.client:app", "config": {"minAge": 18}},
        "privacy": {"differentialPrivacy": {"unit": unit, "epsilon": 1, "delta": 1e-6, "clip": 1}},
        "silos": [{"name": f"s{n}", "dataset": "d", "config": {"minAge": 65} if n == 1 else {}} for n in range(3)],
    }
    job = resolve(parse(play.job_manifest("demo", spec)))
    (tmp_path / "privacy.json").write_text(PrivacyFile(JobTerms.of(job).for_silo(silo)).text)
    protection, layout = Protection(tmp_path / "privacy.json", silo, tmp_path), Layout.of({"w": np.zeros(1)})
    for age in (18, 65, 100):
        welcome = messages.welcome(1, job, "uid", 1, {"minAge": age}, (layout, layout), ()).welcome
        assert protection.disagreement(welcome) == ("" if age == approved else "spec.app.config")
