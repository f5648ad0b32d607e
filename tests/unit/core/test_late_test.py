"""The record of an evaluation that only the test silos do, after the training silos' results were released."""

import json
from pathlib import Path

from umbel.core.round_record import RoundRecord
from umbel.core.script_metrics import PublishedMetrics
from umbel.report import records


def make_results(loss: float, **fields: object) -> dict[str, object]:
    return {"examples": 100, "metrics": {"loss": loss}, "intervals": {}, **fields}


def test_the_final_model_has_the_results_of_both_evaluations(tmp_path: Path) -> None:
    first = RoundRecord(2, 1, 0.0, outcome="Committed", evaluate={"loss": 0.5}, evaluation={"silos": 3, "missing": 0})
    first.by_silo = {"a": make_results(0.4, role="Train")}
    first.external = {"silos": 0, "missing": 1, "examples": None, "metrics": {}, "intervals": {}}
    late = RoundRecord(2, 0, 0.0, outcome="Committed", external=make_results(0.7, silos=1, missing=0))
    late.by_silo = {"d": make_results(0.7, role="Evaluate")}

    PublishedMetrics({"board": {"rounds": [first.to_json()]}}).complete_late_test(late)

    history = tmp_path / "history.jsonl"
    history.write_text("".join(f"{json.dumps(record.to_json())}\n" for record in (first, late)))
    (record,) = records.read(history)
    assert records.evaluated_metrics(record) == {"loss": 0.5, "loss in test silos": 0.7}
    assert (list(record.by_silo), record.evaluation["silos"]) == (["a", "d"], 3)
