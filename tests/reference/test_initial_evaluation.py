"""spec.evaluation.initial beside each value of each axis, against the reference."""

from pathlib import Path

import pytest
from reference import problem
from reference.cases import CRASHES, Case
from reference.comparing import assert_same_bits, check, job_file
from reference.deployment import Deployment
from reference.initial_cases import WithInitial, cover_all_values

import umbel
from umbel.server.storage.checkpoint_store import CheckpointError


@pytest.fixture(autouse=True)
def no_waiting_for_the_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.fsync", lambda descriptor: None)


@pytest.mark.parametrize("case", cover_all_values(), ids=str)
def test_a_job_gives_the_result_of_the_reference(case: Case, tmp_path: Path) -> None:
    check(case, tmp_path)


@pytest.mark.parametrize("protection", [{}, {"masks": "Quorum"}, {"noise": "Member"}, {"noise": "Example"}], ids=str)
@pytest.mark.parametrize("phase", CRASHES[-2:])
def test_a_restart_repeats_it(phase: str, protection: dict, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Deployment, "event_round", 0)
    check(WithInitial(event=f"server restart {phase}", **protection), tmp_path)


def test_a_job_cannot_continue_one_without_it(tmp_path: Path) -> None:
    class OnlyInTheSecondJob(Case):
        initial = property(lambda case: case.continued)

    with pytest.raises(CheckpointError, match="job earlier has not evaluated its initial model"):
        Deployment(OnlyInTheSecondJob(continued=True), tmp_path)


@pytest.mark.process
def test_a_simulation_and_real_processes_give_the_same_bits(tmp_path: Path) -> None:
    case = WithInitial(masks="Quorum", model_codec="Int8", private=True, keep=True)
    played = check(case, tmp_path)
    job = job_file(case, tmp_path, preflight=True)
    for start in (umbel.simulate, umbel.run):
        run = start(job, out=tmp_path / start.__name__, quiet=True)
        assert_same_bits(run, played)
        assert run.initial_metrics == played.board.initial["evaluate"]
        assert run.history[0]["bytesDown"] >= 2 * len(problem.SILOS) * played.layout.nbytes  # versions 0 and 1
