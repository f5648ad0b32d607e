"""Every pair of settings and events either gives the reference's result, or is refused before the job starts."""

from dataclasses import replace
from pathlib import Path

import pytest
from reference import problem
from reference.cases import AXES, PARAMETERS, REFUSED, Case, all_pairs, pairs_of
from reference.comparing import (
    CASES,
    HERE,
    assert_same_bits,
    check,
    history_of,
    job_file,
    no_waiting_for_the_disk,  # noqa: F401  (a fixture)
)
from reference.deployment import Deployment
from safetensors.numpy import load_file

import umbel
from umbel.aggregation import member_dp
from umbel.aggregation.round_aggregation import RoundAggregation
from umbel.aggregation.strategy import StrategyError
from umbel.client.protocol import reuse
from umbel.client.storage.client_files import ClientFiles
from umbel.core import topk_error_feedback
from umbel.core.global_model import GlobalModel
from umbel.job import JobError
from umbel.manifest import preparation, strategies


@pytest.mark.parametrize("case", CASES, ids=str)
def test_a_job_gives_the_result_of_the_reference(case: Case, tmp_path: Path) -> None:
    check(case, tmp_path)


@pytest.mark.parametrize("case", [it for it in CASES if it.spool][::2], ids=str)
def test_the_spool_changes_no_bit(case: Case, tmp_path: Path) -> None:
    checkpoints = []
    for spool in (True, False):
        played = Deployment(replace(case, spool=spool), tmp_path / str(spool))
        played.run()
        checkpoints.append(
            {it.name: it.read_bytes() for it in played.store.load().info.path.parent.glob("*.safetensors")}
        )
    assert checkpoints[0] == checkpoints[1] != {}


@pytest.mark.parametrize("pair", REFUSED, ids=str)
def test_a_refusal_names_both_settings(pair, tmp_path: Path) -> None:
    case = Case(**dict(pair))
    with pytest.raises((JobError, StrategyError)) as refusal:
        Deployment(case, tmp_path)
    other = "differentialPrivacy" if case.noise else "secureAggregation" if case.masks else case.algorithm
    other = "Buffered" if case.spool and case.mode == "Buffered" else other
    other = other if case.noise else "prepare" if case.prepare else "role: Evaluate" if case.test_silos else other
    assert any(REFUSED[pair] in line and other in line for line in str(refusal.value).splitlines())


@pytest.mark.parametrize("level", AXES["masks"][1:])
def test_under_masks_test_silos_need_results_by_silo(level: str, tmp_path: Path) -> None:
    with pytest.raises(JobError, match=r"spec\.results\.bySilo: .*secure aggregation"):
        Deployment(Case(masks=level, test_silos=problem.TEST_SILOS), tmp_path)


def test_every_pair_of_values_occurs() -> None:
    assert set(REFUSED).union(*map(pairs_of, CASES)) == set(all_pairs())
    assert PARAMETERS.keys() > strategies.STRATEGIES.keys()


def test_the_reference_imports_nothing_of_umbel() -> None:
    reference = ("numpy_federation.py", "problem.py", "study.py")
    assert not any("umbel" in (HERE / name).read_text("utf-8") for name in reference)


# ---- simulations and real processes


@pytest.mark.parametrize("case", [it for it in CASES if it.mode == "Synchronous"][::4], ids=str)
def test_a_simulation_gives_the_same_bits(case: Case, tmp_path: Path) -> None:
    played = check(replace(case, event="nothing", continued=False, site_weights=False), tmp_path)
    assert_same_bits(
        umbel.simulate(job_file(case, tmp_path), data=played.paths, out=tmp_path / "out", quiet=True), played
    )


@pytest.mark.process
@pytest.mark.parametrize(
    "case",
    [
        Case("SCAFFOLD", codec="Int8", model_codec="BFloat16", buffers=True, private=True),
        Case("Ditto", codec="TopK", dtype="bfloat16", buffers=True, keep=True),
        Case("FedDyn", dtype="float64", private=True, gradients=True, keep=True, masks="Everyone"),
        Case("q-FedAvg", model_codec="Int8", buffers=True, masks="Quorum"),
        Case(
            "FedNova",
            buffers=True,
            masks="Quorum",
            weights=True,
            data=True,
            prepare="usual",
            test_silos="g",
            by_silo=True,
        ),
        Case("DiLoCo", codec="Int4", model_codec="Int4", dtype="bfloat16", buffers=True, spool=True),
        Case("FedAdam", codec="Int8", model_codec="Int8", dtype="bfloat16", buffers=True, keep=True, spool=True),
    ],
    ids=str,
)
def test_real_processes_give_the_same_bits(case: Case, tmp_path: Path) -> None:
    played, job = check(case, tmp_path), job_file(case, tmp_path, preflight=case.private)  # which leaves no state
    assert_same_bits(umbel.simulate(job, data=played.paths, out=tmp_path / "virtual", quiet=True), played)
    assert_same_bits(umbel.run(job, data=played.paths, out=tmp_path / "real", quiet=True), played)
    sent = [[it["bytesUp"] for it in history_of(tmp_path / run)] for run in ("virtual", "real")]
    assert sent[0] == sent[1] or not case.masks
    for name in problem.SILOS:
        for file in ("model.safetensors", *(it.name for it in (tmp_path / name).glob("best-*"))):
            found, wanted = (load_file(it / file) for it in (tmp_path / "real/silos" / name / "state", tmp_path / name))
            assert all(found[tensor].tobytes() == array.tobytes() for tensor, array in wanted.items())


# ---- the reference can fail

PROPOSE, FINISH = ClientFiles.propose, RoundAggregation.finish
FAULTS = {
    "a refused training is kept": (
        Case(event="refused update", private=True),
        (ClientFiles, "propose", lambda self, task, state, receipt: PROPOSE(self, replace(task, receipt=None), state)),
    ),
    "a stale buffer is a step": (
        Case(mode="Buffered", buffers=True),
        (GlobalModel, "_rebase", lambda self, arrival, admitted: admitted),
    ),
    "small steps are rounded away": (
        Case("FedAdam", dtype="bfloat16"),
        (RoundAggregation, "finish", lambda self, model, out, masters: FINISH(self, model, out)),
    ),
    "a member's update gets too little noise": (Case(noise="Member"), (member_dp, "ROUNDING_MARGIN", 1.0)),
    "a continued job forgets the private parameters": (
        Case(private=True, continued=True),
        (ClientFiles, "_take_over", lambda self, earlier: None),
    ),
    "columns are taken as they come": (
        Case(data=True),
        (umbel.DataNames, "select_features", lambda self, table: table.drop(columns="outcome")),
    ),
    "a test silo takes part in the preparation": (
        Case(prepare="vocabulary", test_silos=problem.TEST_SILOS),
        (preparation, "preparing_silos", lambda spec: spec.silos),
    ),
    "the residual counts twice": (
        Case(codec="TopK"),
        (topk_error_feedback, "starting_points", lambda job, work: work.model),
    ),
    "a restart forgets the server's residual": (
        Case(event="server restart in training", model_codec="Int4"),
        (GlobalModel, "arrays", lambda self: {}),
    ),
    "a silo trains again for a new attempt": (
        Case(event="server restart in training", codec="Int4"),
        (reuse, "DECIDING_FIELDS", (*reuse.DECIDING_FIELDS, "epoch")),
    ),
    "a silo forgets its residual": (Case(codec="Int4"), (ClientFiles, "propose", lambda self, task, state, receipt: 0)),
    "a restart forgets the server's control": (
        Case("SCAFFOLD", "server restart in training"),
        (GlobalModel, "arrays", lambda self: {}),
    ),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_is_found(fault: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    case, patch = FAULTS[fault]
    check(case, tmp_path / "sound")
    monkeypatch.setattr(*patch)
    with pytest.raises(AssertionError):
        check(case, tmp_path / "broken")
