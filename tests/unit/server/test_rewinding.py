"""What a job that goes on takes back: its closing round, or an evaluation that has failed."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import umbel
from umbel.common.contracts.continued_job import JOB_VARIABLE, STATE_VARIABLE
from umbel.core.round_record import RoundRecord
from umbel.errors import CliError
from umbel.job import FederatedJob, load, resolve
from umbel.rounds.saved_state import SavedState
from umbel.runner.directory import RunDirectory
from umbel.runner.extending import extend, try_again
from umbel.server.storage.checkpoint_store import CheckpointError, CheckpointStore
from umbel.server.storage.earlier_job import last_checkpoint
from umbel.tensors.layout import Layout

LAYOUT = Layout.of({"w": np.zeros(1)})
MASKS = {"privacy": {"secureAggregation": "Everyone"}}
COMPLETE = {"outcome": "Complete", "reason": "AllRoundsCommitted"}


def make_run(folder: Path, end: dict[str, Any], weight: float = 1, loss: float | None = 0.5, **spec: Any) -> Any:
    """Stores a run whose round 1 has the weight 1, and whose closing round has this weight and loss."""
    text = umbel.Job(script="train.py", sample="sample.csv", rounds=1, silos=3, **spec).yaml()
    run = RunDirectory.create(folder / "run", folder / "job.yaml", {}, text=text.encode())
    store = CheckpointStore(run.server_state / "checkpoints", run.facts.uid)
    first = RoundRecord(1, 1, 0.0, outcome="Committed", evaluate={"loss": 0.5})
    closing = replace(first, round=2, closing="Changed", evaluate={} if loss is None else {"loss": loss})
    records = [first.to_json(), closing.to_json()]
    states = [
        SavedState(committed=1, evaluated=1, attempt=1, ending=("AllRoundsCommitted", "")),
        SavedState(committed=2, evaluated=2, closing_asked=True, closing_round=2, **end),
    ]
    for saved, value in zip(states, (1, weight), strict=True):
        state = {"engine": saved.to_json(), "board": {"rounds": records[: saved.committed]}}
        store.save(saved.committed, np.float64([value]).view(np.uint8), LAYOUT, {}, state)
    run.history.write_text("".join(f"{json.dumps(record)}\n" for record in records))
    return run


def read(run: RunDirectory) -> tuple[SavedState, dict[str, Any], list[int]]:
    """Returns the engine's state, the whole state, and the rounds of the history."""
    loaded = CheckpointStore(run.server_state / "checkpoints", run.facts.uid, 99, read_only=True).load()
    assert loaded is not None
    saved = SavedState.from_json(loaded.state["engine"])
    assert loaded.info.round == saved.committed
    return saved, loaded.state, [json.loads(line)["round"] for line in run.history.read_text().splitlines()]


def continue_from(run: RunDirectory, monkeypatch: pytest.MonkeyPatch, **spec: Any) -> SavedState:
    monkeypatch.setenv(STATE_VARIABLE, str(run.server_state))
    monkeypatch.setenv(JOB_VARIABLE, run.facts.uid)
    job: FederatedJob = resolve(umbel.Job(script="train.py", sample="sample.csv", rounds=9, silos=3, **spec).manifest)
    loaded, _ = last_checkpoint(job.model_copy(update={"spec": job.spec.model_copy(update={"continue_from": "a"})}))
    saved = SavedState.from_json(loaded.state["engine"])
    assert loaded.info.round == saved.committed
    return saved


@pytest.mark.parametrize(
    ("weight", "cut_short", "spec", "rounds"), [(1, False, {}, [1]), (7, True, {}, [1]), (1, True, MASKS, [1, 2])]
)
def test_more_rounds_begin_before_the_closing_round(
    tmp_path: Path, weight: float, cut_short: bool, spec: dict[str, Any], rounds: list[int]
) -> None:
    run = make_run(tmp_path, COMPLETE | {"cut_short": cut_short}, weight, **spec)
    extend(run, 4)
    saved, _, history = read(run)
    assert (saved.committed, saved.is_closed, saved.outcome, saved.ending) == (rounds[-1], False, "", ())
    assert history == rounds


@pytest.mark.parametrize(("cut_short", "spec"), [(False, {}), (True, MASKS)])
def test_a_refused_run_keeps_its_closing_round(tmp_path: Path, cut_short: bool, spec: dict[str, Any]) -> None:
    run = make_run(tmp_path, COMPLETE | {"cut_short": cut_short}, weight=7, **spec)
    before = read(run)
    with pytest.raises(CliError, match="cannot extend"):
        extend(run, 4)
    assert read(run) == before


def test_under_masks_a_job_continues_in_the_round_after_an_unchanged_closing_round(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    saved = continue_from(make_run(tmp_path, COMPLETE, **MASKS), monkeypatch, **MASKS)
    assert (saved.committed, saved.is_closed) == (2, False)


def test_under_masks_a_changed_model_is_not_continued(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(CheckpointError, match="closing round"):
        continue_from(make_run(tmp_path, COMPLETE, weight=7, **MASKS), monkeypatch, **MASKS)


@pytest.mark.parametrize(("loss", "is_repeated"), [(None, True), (0.5, False)])
def test_the_final_evaluation_is_repeated_unless_it_has_released_a_value(
    tmp_path: Path, loss: float | None, is_repeated: bool
) -> None:
    run = make_run(tmp_path, {"outcome": "Failed", "reason": "MetricNotPooled"}, loss=loss)
    try_again(run, resolve(load(run.job)))
    saved, state, history = read(run)
    assert (saved.outcome, saved.awaiting, "pending" in state) == ("", is_repeated, is_repeated)
    assert history == [record["round"] for record in state["board"]["rounds"]] == ([1] if is_repeated else [1, 2])


def test_a_job_with_a_replaced_constant_never_goes_on(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    run = make_run(tmp_path, {})
    failed = SavedState(committed=3, outcome="Failed", reason="ConstantReplaced")
    store = CheckpointStore(run.server_state / "checkpoints", run.facts.uid)
    store.save(3, LAYOUT.empty(), LAYOUT, {}, {"engine": failed.to_json()})
    with pytest.raises(CliError, match="start a new job"):
        try_again(run, resolve(load(run.job)))
    with pytest.raises(CliError, match="start a new job"):
        extend(run, 9)
    with pytest.raises(CheckpointError, match="start a new job"):
        continue_from(run, monkeypatch)
