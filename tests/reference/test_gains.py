"""spec.results.compareWith beside each value of each axis, against the reference's losses and SciPy's interval."""

from concurrent.futures import Future
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from e2e.study import expect_gain
from reference import problem
from reference.cases import Case
from reference.comparing import check
from reference.deployment import Deployment
from reference.initial_cases import cover_all_values
from reference.masked import MaskedDeployment
from reference.numpy_federation import Federation

from umbel.common.contracts.gain_baselines import BaselineMetrics
from umbel.job import JobError
from umbel.privacy.terms import JobTerms, PrivacyFile
from umbel.provenance.data_digest import DataDigest
from umbel.rounds import events as ev
from umbel.wire import umbel_pb2 as pb

# The losses of the silos' trials. Training alone has tests of its own. The last training silo has shared none.
ALONE = dict(zip(problem.SILOS + problem.TEST_SILOS, (20.0, 11.5, 13.0, 300.0, 14.25, 9.0, 1.0, 2.0, 3.0), strict=True))
WITHOUT_TRIAL = problem.SILOS[-1]
COMPARED = problem.SILOS[:-1]


class Compared(Case):
    def manifest(self) -> dict[str, Any]:
        manifest = super().manifest()
        manifest["spec"].setdefault("results", {})["compareWith"] = ["Alone"]
        return manifest


class PlainWithTrials(Deployment):
    def report(self, name: str, task: pb.Task, result) -> bool:
        baselines = () if name == WITHOUT_TRIAL else (("Alone:loss", ALONE[name]),)
        token = (name, task.epoch, task.round, task.attempt)
        event = ev.EvaluationArrived(*token, result.num_examples, result.metrics, baselines=baselines)
        return self.core.take_evaluation(event) is None


class MaskedWithTrials(MaskedDeployment):
    def privacy_file(self, name: str) -> PrivacyFile:
        trial = BaselineMetrics("", problem.HELD_OUT[name], {"loss": ALONE[name]})
        return PrivacyFile(JobTerms.of(self.job), trials=() if name == WITHOUT_TRIAL else (trial,))

    def connect(self, name: str, *, restart: bool = False) -> None:
        super().connect(name, restart=restart)
        self.protections[name].baselines.join(pb.Welcome(job_uid=self.uid), make_no_digest())

    def report(self, name: str, task: pb.Task, result) -> bool:
        if not self.case.by_silo:
            return super().report(name, task, result)
        report = self.sealed(name, task, result)
        token = (name, task.epoch, task.round, task.attempt)
        baselines = tuple(report.baselines.items())
        event = ev.EvaluationArrived(*token, report.num_examples, report.metrics, baselines=baselines)
        return self.core.take_evaluation(event) is None


def make_no_digest() -> Future[DataDigest]:
    digest: Future[DataDigest] = Future()
    digest.set_result(DataDigest(None))
    return digest


@pytest.fixture(autouse=True)
def without_disk_and_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    """A deployment is played without an event loop, so a silo takes its finished digest at once."""

    async def take_result(future: Future[DataDigest]) -> DataDigest:
        return future.result()

    monkeypatch.setattr("os.fsync", lambda descriptor: None)
    monkeypatch.setattr("asyncio.wrap_future", take_result)


def get_gains(played: Deployment) -> list[dict[str, Any]]:
    return list(played.core.recorder.gains.complete_view(played.core.engine.view(played.now)).gains)


def expect_loss_gain(played: Deployment) -> Any:
    losses = Federation(played.case, played.rounds).by_silo[-1]
    silos = [name for name in COMPARED if name in losses]
    federated, alone = [losses[name] for name in silos], [ALONE[name] for name in silos]
    return expect_gain("Alone", "loss", federated, alone, 5e-3, blurred=not played.case.by_silo)


def cover_allowed_values() -> list[Case]:
    """Noise and `continueFrom` are refused, so a job that has them keeps only its other values."""
    return [Compared(**vars(case) | {"noise": "", "continued": False}) for case in cover_all_values()]


@pytest.mark.parametrize("case", cover_allowed_values(), ids=str)
def test_a_job_gives_the_gain_of_the_reference(case: Case, tmp_path: Path) -> None:
    played = check(case, tmp_path, (PlainWithTrials, MaskedWithTrials))
    (gain,) = get_gains(played)
    evaluated = {answer.silo for answer in played.rounds[-1].evaluations}.intersection(COMPARED)
    if len(evaluated) >= (2 if case.by_silo else 5):
        assert gain == expect_loss_gain(played)
    else:
        assert case.mode == "Buffered"
        assert "reason" in gain


@pytest.mark.parametrize("setting", [{"noise": "Member"}, {"noise": "Example"}, {"continued": True}], ids=str)
def test_the_other_values_are_refused(setting: dict[str, Any], tmp_path: Path) -> None:
    with pytest.raises(JobError, match=r"incompatible with spec\.results\.compareWith"):
        Deployment(Compared(**setting), tmp_path)


@pytest.mark.parametrize("dropout", [COMPARED[0], WITHOUT_TRIAL])
def test_a_dropout_after_the_census_costs_at_most_the_gain(dropout: str, tmp_path: Path) -> None:
    evaluation_sums: set[bytes] = set()

    class WithDropout(MaskedWithTrials):
        def post(self, name: str, step: pb.SumStep) -> None:
            if pb.SumContext.FromString(step.begin).kind == pb.SumContext.EVALUATION_METRICS:
                evaluation_sums.add(step.id)
            super().post(name, step)

        def receive(self, name: str, step: pb.SumStep) -> None:
            if not (name == dropout and step.id in evaluation_sums and step.HasField("words")):
                super().receive(name, step)

    played = WithDropout(Compared(masks="Quorum"), tmp_path)
    played.run()
    losses = Federation(played.case, played.rounds).by_silo[-1]
    others = [name for name in problem.SILOS if name != dropout]
    pooled = np.average([losses[name] for name in others], weights=[problem.HELD_OUT[name] for name in others])
    assert played.board.rounds[-1]["evaluate"] == {"loss": pytest.approx(pooled, rel=2e-4)}
    (gain,) = get_gains(played)
    if dropout == WITHOUT_TRIAL:
        assert gain == expect_loss_gain(played)
    else:
        assert gain["reason"].startswith("4 silos have")


def test_a_sum_that_all_silos_have_left_counts_as_failed(tmp_path: Path) -> None:
    class WithoutVectors(MaskedWithTrials):
        def receive(self, name: str, step: pb.SumStep) -> None:
            if not step.HasField("words"):
                super().receive(name, step)

    played = WithoutVectors(Compared(masks="Quorum"), tmp_path)
    played.run()
    assert played.board.rounds[-1]["withheld"] == {"not_unmasked": 2}  # the sums of the training and the evaluation
