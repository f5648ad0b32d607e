"""Nothing of a round is seen before it is published, and then everything in one step."""

import json
import re
from pathlib import Path
from typing import Any

import pytest

from umbel.aggregation.release import Floors, Rounding
from umbel.core.questions.engine import ProgramProgress, QuestionEngine
from umbel.server.programs.preparation import PreparationDriver
from umbel.server.released_rounds import ROUNDS_KEPT
from umbel.server.storage.checkpoint_store import CheckpointInfo
from umbel.status.server import encode_status

from .things import SILOS, Stage, job, record, traffic, view

INFO = CheckpointInfo(4, Path("/state/checkpoints/checkpoint-000004/model.safetensors"), "ab12", 1234.5)


@pytest.fixture
def stage(tmp_path: Path) -> Stage:
    return Stage(tmp_path)


def visible(stage: Stage) -> tuple[dict[str, Any], str, str]:
    """Returns everything that is readable from outside, except values that depend on the time of the request."""
    status = encode_status(stage.publication.status(view("Evaluating")))
    lines = stage.publication.exposition(view("Evaluating")).decode().splitlines()
    ours = [line for line in lines if not line.startswith(("process_", "python_", "#"))]
    return json.loads(json.dumps(status)), "\n".join(ours), stage.history.read_text()


# ---- P3


def test_an_unpublished_record_is_in_the_state_but_not_visible(stage: Stage) -> None:
    before = visible(stage)
    stage.publication.add(record(), traffic())
    assert visible(stage) == before
    assert stage.publication.state({})["board"]["rounds"][0]["full"] == 11


def test_traffic_that_is_counted_is_not_seen(stage: Stage) -> None:
    before = visible(stage)
    stage.traffic.up += 5000
    stage.traffic.requests["PutUpdate", "OK"] += 1
    stage.traffic.joins["accepted"] += 1
    stage.traffic.residences.append(0.1)
    assert visible(stage) == before


def test_publishing_shows_the_round_everywhere(stage: Stage) -> None:
    made, moved = record(), traffic()
    stage.publication.add(made, moved)
    stage.publication.publish(made, moved, 77)
    status, metrics, history = visible(stage)
    assert status["history"] == [made.to_json()] == [json.loads(history)]
    assert status["metrics"] == {"train": {"loss": 0.75}, "evaluate": {"loss": 0.5, "accuracy": 0.875}}
    assert status["bytes"] == {"up": 9000, "down": 18000}
    assert 'fl_client_updates_total{fl_job="trial",fl_namespace="oncology",outcome="full"} 11.0' in metrics
    assert 'fl_transfer_bytes_total{direction="up",fl_job="trial",fl_namespace="oncology"} 9000.0' in metrics
    (line,) = stage.log.getvalue().splitlines()
    assert {"event": "round", "round": 1, "attempt": 2, "outcome": "Committed"}.items() <= json.loads(line).items()


def test_time_spent_after_the_state_file_is_in_what_is_shown(stage: Stage) -> None:
    made, moved = record(), traffic()
    stage.publication.add(made, moved)
    made.seconds["release"] = 9.0
    stage.publication.publish(made, moved, 0)
    assert visible(stage)[0]["history"][0]["seconds"]["release"] == 9.0
    assert stage.publication.state({})["board"]["rounds"][0]["seconds"]["release"] == 9.0


def test_counts_of_the_open_round_are_not_in_the_status(stage: Stage) -> None:
    assert encode_status(stage.publication.status(view())).keys() == {
        *("job", "namespace", "uid", "epoch", "phase", "reason", "message", "round", "attempt", "total"),
        *("members", "connected", "invited", "secondsToDeadline", "metrics", "history", "model", "output", "bytes"),
        *("copying", "curve", "secondsToEnd"),
    }


def test_a_preparation_that_waits_for_its_silos_is_told_from_a_round_that_does(stage: Stage) -> None:
    """The driver is only looked at, so it needs no sessions and no folder."""
    engine = QuestionEngine(job().spec, ProgramProgress(), 0.0, listed=True)
    driver = PreparationDriver(engine, 1, None, stage.traffic, lambda: None, folder=None, rounds=3)
    status = encode_status(stage.publication.status(driver.view()))
    assert (status["phase"], status["preparing"]) == ("Gathering", True)


# ---- when the state file cannot take the values


def test_withdrawn_values_are_nowhere_and_counted(stage: Stage) -> None:
    first = record(1)
    stage.publication.add(first, traffic())
    stage.publication.publish(first, traffic(), 0)
    second, moved = record(2, train={"loss": 0.111}, evaluate={"loss": 0.222, "accuracy": 0.333}), traffic()
    second.examples, second.update_norm = 444, 0.555
    stage.publication.add(second, moved)
    stage.publication.withdraw(second)
    stage.publication.publish(second, moved, 0)
    status, metrics, history = visible(stage)
    state = json.dumps(stage.publication.state({}))
    for canary in ("0.111", "0.222", "0.333", "444", "0.555"):
        assert canary not in f"{status}{metrics}{history}{state}"
    assert status["metrics"] == {"train": {"loss": 0.75}, "evaluate": {"loss": 0.5, "accuracy": 0.875}}
    assert status["history"][-1]["withheld"] == {"below_min_cohort": 4, "not_recorded": 3}
    assert status["history"][-1]["full"] == 11, "counts of members name nobody"
    assert 'reason="not_recorded"} 3.0' in metrics
    assert [json.loads(line)["event"] for line in stage.log.getvalue().splitlines()] == [
        "round",
        "release_withheld",
        "round",
    ]


# ---- what an earlier process left


def test_kept_state_survives(stage: Stage, tmp_path: Path) -> None:
    made, moved = record(), traffic()
    stage.publication.add(made, moved)
    stage.publication.publish(made, moved, 0)
    kept = json.loads(json.dumps(stage.publication.state({"engine": {"round": 1}})))
    later = Stage(tmp_path, kept["board"])
    for name in ("history", "metrics", "bytes"):
        assert (
            encode_status(later.publication.status(view()))[name]
            == encode_status(stage.publication.status(view()))[name]
        )
    assert later.history.read_text().count("\n") == 1


def test_the_state_holds_what_awaits_its_release(stage: Stage) -> None:
    state = stage.publication.state({"engine": {"committed": 4}, "pending": record(4).to_json()})
    assert state["engine"] == {"committed": 4}
    assert state["pending"] == record(4).to_json()


def test_the_last_rounds_are_kept(stage: Stage) -> None:
    for round in range(1, ROUNDS_KEPT + 4):
        made = record(round)
        stage.publication.add(made, traffic())
        stage.publication.publish(made, traffic(), 0)
    status, _, history = visible(stage)
    assert [r["round"] for r in status["history"]] == list(range(4, ROUNDS_KEPT + 4))
    assert history.count("\n") == ROUNDS_KEPT + 3
    assert status["bytes"]["up"] == 9000 * (ROUNDS_KEPT + 3)


def test_a_phase_without_new_values_keeps_its_latest(stage: Stage) -> None:
    for made in (record(1), record(2, train={"loss": 0.25}, evaluate={})):
        stage.publication.add(made, traffic())
        stage.publication.publish(made, traffic(), 0)
    assert encode_status(stage.publication.status(view()))["metrics"] == {
        "train": {"loss": 0.25},
        "evaluate": {"loss": 0.5, "accuracy": 0.875},
    }


# ---- bytes


def test_bytes_published_between_rounds_belong_to_the_next_round(stage: Stage) -> None:
    stage.traffic.up, stage.traffic.down = 10, 20
    stage.publication.flush(0)
    assert 'direction="down",fl_job="trial",fl_namespace="oncology"} 20.0' in visible(stage)[1]
    for round, up in ((1, 9010), (2, 9000)):
        made, moved = record(round), traffic()
        stage.publication.add(made, moved)
        stage.publication.publish(made, moved, 0)
        assert made.bytes_up == up
    status, metrics, _ = visible(stage)
    assert status["bytes"] == {"up": 18010, "down": 36020}
    assert 'direction="up",fl_job="trial",fl_namespace="oncology"} 18010.0' in metrics


def test_what_rounding_has_changed_is_released_like_other_sums(stage: Stage) -> None:
    for encoded, error in ((3, 0.011), (2, None)):
        made, moved, rounding = record(), traffic(), Rounding()
        moved.saved = 300
        for errors in (*[0.011**2] * encoded, 0.0):  # the last silo has sent a whole update
            rounding.add(10, 1.0, errors)
        made.update_error = rounding.released(Floors(3, 11))
        stage.publication.add(made, moved)
        assert (made.to_json()["bytesSaved"], made.to_json()["updateError"]) == (300, error)
        stage.publication.withdraw(made)
        assert made.update_error is None


# ---- who may be named


def test_no_silo_is_named_outside_the_table_of_silos(stage: Stage) -> None:
    made, moved = record(), traffic()
    stage.publication.add(made, moved)
    stage.publication.publish(made, moved, 0)
    stage.publication.checkpointed(INFO)
    stage.publication.output_failed("no room")
    everything = f"{visible(stage)}{stage.log.getvalue()}{stage.publication.state({'pending': made.to_json()})}"
    assert not [name for name in SILOS if name in everything]


def test_the_status_has_the_models_round_digest_and_path(stage: Stage) -> None:
    stage.publication.checkpointed(INFO)
    assert encode_status(stage.publication.status(view()))["model"] == {
        "round": 4,
        "digest": "sha256:ab12",
        "path": str(INFO.path),
    }
    assert stage.publication.model_path == INFO.path
    assert "fl_job_round{" in visible(stage)[1]


# ---- the end, and failures


@pytest.mark.parametrize(("phase", "read"), [("Training", False), ("Complete", True), ("Failed", True)])
def test_the_end_counts_as_read_only_after_a_final_status_is_read(stage: Stage, phase: str, read: bool) -> None:
    stage.publication.exposition(view(phase))
    assert not stage.publication.ended_was_read.is_set()
    encode_status(stage.publication.status(view(phase)))
    assert stage.publication.ended_was_read.is_set() is read


@pytest.mark.parametrize("written", [True, False])
def test_a_job_is_complete_once_it_is_known_what_became_of_its_copy(tmp_path: Path, written: bool) -> None:
    """Otherwise the server might end or be stopped before anybody could read the result of the copy."""
    stage = Stage(tmp_path, output={"uri": "s3://models/it"})
    told = encode_status(stage.publication.status(view("Complete")))
    assert (told["phase"], told["reason"], told["output"]) == ("Releasing", "Releasing", {})
    assert told["copying"] is True
    assert 'phase="Complete"} 0.0' in stage.publication.exposition(view("Complete")).decode()
    assert not stage.publication.ended_was_read.is_set()
    stage.publication.output_written() if written else stage.publication.output_failed("no room")
    told = encode_status(stage.publication.status(view("Complete")))
    assert (told["phase"], told["output"]["written"]) == ("Complete", written)
    assert 'phase="Complete"} 1.0' in stage.publication.exposition(view("Complete")).decode()
    assert stage.publication.ended_was_read.is_set()


def test_a_failed_job_waits_for_no_copy(tmp_path: Path) -> None:
    assert (
        encode_status(Stage(tmp_path, output={"uri": "s3://models/it"}).publication.status(view("Failed")))["phase"]
        == "Failed"
    )


def test_a_history_that_cannot_be_written_is_counted_and_the_round_goes_on(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(record: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(stage.publication._history, "append", full)
    made = record()
    stage.publication.add(made, traffic())
    stage.publication.publish(made, traffic(), 0)
    status, metrics, _ = visible(stage)
    assert len(status["history"]) == 1
    assert 'fl_checkpoint_failures_total{fl_job="trial",fl_namespace="oncology",reason="disk_full"} 1.0' in metrics


def value_of(stage: Stage, series: str, phase: str, **changes: Any) -> float:
    text = stage.publication.exposition(view(phase, **{"seconds_left": None, **changes})).decode()
    (value,) = re.findall(rf"^{series}.* (.+)$", text, re.M)
    return float(value)


def deadline(stage: Stage, phase: str, **changes: Any) -> float:
    return value_of(stage, "fl_round_deadline_timestamp_seconds", phase, **changes)


def test_a_step_that_hangs_keeps_its_deadline(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = [1_000_000.0]
    monkeypatch.setattr("umbel.server.telemetry.publication.time.time", lambda: clock[0])
    stage.publication.training_opened()
    trained = 1_000_600.0
    clock[0] += 10_000
    assert [deadline(stage, phase) for phase in ("Training", "Closing")] == [trained, trained]
    stage.publication.evaluation_opened()
    evaluated = 1_010_120.0
    clock[0] += 10_000
    assert [deadline(stage, phase) for phase in ("Evaluating", "Releasing")] == [evaluated, evaluated]


def test_the_deadline_follows_edited_timeouts(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("umbel.server.telemetry.publication.time.time", lambda: 1_000_000.0)
    stage.publication.training_opened()
    assert deadline(stage, "Training", timeout=60, seconds_left=600) == 1_000_600, "shorter from the next round on"
    assert deadline(stage, "Training", timeout=7200, seconds_left=7200) == 1_007_200
    assert value_of(stage, "fl_job_round_timeout_seconds", "Training", timeout=7200) == 7200 + 120
    stage.publication.training_opened()
    assert deadline(stage, "Training", timeout=60, seconds_left=60) == 1_000_060


def test_waiting_for_keys_is_no_hang_for_one_more_timeout(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = [1_000_000.0]
    monkeypatch.setattr("umbel.server.telemetry.publication.time.time", lambda: clock[0])
    stage.publication.training_opened()
    clock[0] += 900
    assert deadline(stage, "Closing", reason="Unmasking") == 1_000_900
    assert deadline(stage, "Closing") == 1_000_900
    clock[0] += 10_000
    assert deadline(stage, "Closing", reason="Unmasking") == 1_001_200


@pytest.mark.parametrize(
    ("phase", "count"), [("train", "rounds_without_a_silo"), ("evaluate", "rounds_with_late_evaluations")]
)
def test_rounds_that_lack_a_silo_are_counted_once_they_are_released(stage: Stage, phase: str, count: str) -> None:
    series = f'fl_job_rounds_missing_silos_in_a_row.*phase="{phase}"'
    shown = [value_of(stage, series, step, **{count: 2}) for step in ("Closing", "Evaluating", "Releasing", "Training")]
    assert shown == [0, 0, 0, 2]


def test_the_status_has_the_expected_end_once_it_is_known(stage: Stage) -> None:
    assert encode_status(stage.publication.status(view()))["secondsToEnd"] is None
    assert encode_status(stage.publication.status(view(seconds_to_end=86400.04)))["secondsToEnd"] == 86400.0


@pytest.mark.parametrize("phase", ["Gathering", "Suspended", "Complete", "Failed"])
def test_without_an_open_round_there_is_no_deadline(stage: Stage, phase: str) -> None:
    stage.publication.training_opened()
    assert deadline(stage, phase) == 0.0


@pytest.mark.parametrize(
    ("metric", "told"),
    [
        ("fl_silo_certificate_earliest_expiry_timestamp_seconds", {"silos_expire": 1.7e9}),
        ("fl_server_certificate_expiry_timestamp_seconds", {"server_expires": 1.7e9}),
    ],
)
def test_a_certificates_expiry_is_exported_while_it_is_known(stage: Stage, metric: str, told: dict[str, float]) -> None:
    sample = f'\n{metric}{{fl_job="trial",fl_namespace="oncology"}} '
    assert sample not in stage.publication.exposition(view()).decode()
    assert f"{sample}1.7e+09\n" in stage.publication.exposition(view(), **told).decode()
    assert sample not in stage.publication.exposition(view()).decode(), "nobody is connected any more"


def test_before_the_members_are_known_nobody_is_absent(stage: Stage) -> None:
    text = stage.publication.exposition(view("Gathering", members=0, connected=1)).decode()
    assert 'fl_silos{fl_job="trial",fl_namespace="oncology",state="absent"} 0.0' in text
