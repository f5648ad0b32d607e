"""Takes the silos' metrics through the real messages, sums and thresholds, to the record of an evaluation."""

import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
from manifests import job_manifest

from umbel.aggregation.release import Reducer
from umbel.client.channel.requests import EvaluationReply
from umbel.common.contracts.final_results import add_results
from umbel.common.contracts.subgroup_levels import with_missing
from umbel.core.recorder import Recorder
from umbel.core.script_metrics import UNCHANGED
from umbel.job import FederatedJob, parse, resolve
from umbel.privacy.terms import JobTerms
from umbel.report import records
from umbel.report.page import Report
from umbel.report.validation.estimates import list_estimates
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.sdk.metric_rules import MetricRules
from umbel.sdk.reported_metrics import valid_metrics
from umbel.secure_aggregation import census
from umbel.secure_aggregation.evaluation_census import EvaluationCensus
from umbel.secure_aggregation.metric_words import MetricWords
from umbel.wire import umbel_pb2 as pb
from umbel.wire.evaluations import metrics_of

NAMES = "abcdefgh"
FIXED_NOISE = {"scoreNoise": "00" * 32}


class Released(NamedTuple):
    record: records.Record
    warnings: dict[str, str]
    unmasked: Reducer | None  # what the server has seen under secure aggregation
    stored: dict[str, Any]  # the line of history.jsonl, with the final results

    def estimate(self, metric: str = "m", statistic: str = "value", subgroup: str = "") -> tuple:
        """Returns the value and the ends of its interval."""
        (found,) = (row for row in list_estimates(self.record) if row[:3] == (metric, statistic, subgroup))
        return found.value, found.low, found.high

    def rows(self, variable: str = "g") -> list[list[str]]:
        return [row["levels"] for row in self.record.subgroups[variable].get("rows", ())]


def make_job(
    silos: int | Mapping[str, str],
    metrics=("m",),
    *,
    masks: str = "",
    role: str = "Evaluate",
    declared: Any = None,
    **spec: Any,
) -> FederatedJob:
    """Returns a job whose metrics all have the fields in ``declared``, such as a range.

    Args:
        silos: Their number, or each silo's role by its name.
    """
    roles = dict.fromkeys(NAMES[:silos], role) if isinstance(silos, int) else silos
    spec = {
        "app": {"client": "a:b"},
        "rounds": {"total": 0 if role == "Evaluate" else 1},
        "metrics": [{"name": name, **(declared or {})} for name in metrics],
        "silos": [{"name": name, "dataset": "d", "role": role} for name, role in roles.items()],
        **({"privacy": {"secureAggregation": masks}} if masks else {}),
        **spec,
    }
    return resolve(parse(job_manifest("study", spec)))


def to_message(job: FederatedJob, examples: int, metrics: Mapping[str, float]) -> pb.Evaluation:
    valid, _ = valid_metrics(metrics, JobTerms.of(job).ranges, "evaluate")
    reply = EvaluationReply.of(examples, MetricRules.of(job).apply(examples, valid))
    pooled = {name: pb.Cells(**cells) for name, cells in reply.pooled.items()}
    return pb.Evaluation(num_examples=examples, metrics=reply.metrics, pooled=pooled)


def release(silos: Sequence[tuple[int, Mapping[str, float]]], simulated: bool = False, **settings: Any) -> Released:
    """With ``masks``, the silos' vectors are added without the masks, which would cancel."""
    job = make_job(len(silos), sorted({name for _, metrics in silos for name in metrics}), **settings)
    terms = JobTerms.of(job)
    received = [(count, metrics_of(to_message(job, count, metrics), terms.metrics)) for count, metrics in silos]
    recorder = Recorder(job, frozenset(), FIXED_NOISE, 0.0, simulated=simulated)
    unmasked = _add_vectors(terms, received) if terms.secure_aggregation else None
    if unmasked:
        recorder.take_unmasked(unmasked, evaluation=True)
    else:
        for name, (examples, metrics) in zip(NAMES, received, strict=False):
            recorder.add_evaluation(ev.EvaluationArrived(name, 1, 0, 1, examples, metrics))
    record = recorder.record_of(job.spec.rounds.total, 0.0, 0.0)
    training_silos = len(silos) - len(job.spec.test_silos)
    values = recorder.close_evaluation(record, do.CloseEvaluation(record.round, training_silos, 0, "Same"))
    recorder.gate.note_release(record)
    stored = json.loads(json.dumps(add_results(record.to_json(), recorder.gate.list_final_results()), allow_nan=False))
    return Released(records.parse(stored), recorder.explain_withheld(record, values), unmasked, stored)


def release_rounds(
    job: FederatedJob,
    rounds: Sequence[Mapping[str, tuple[int, Mapping[str, float]]]],
    closing: str = UNCHANGED,
    *,
    with_results: bool = False,
) -> list[dict[str, Any]]:
    """Returns the history of a script's job, given each round's evaluations by silo. The last is a closing round."""
    recorder = Recorder(job, frozenset(), FIXED_NOISE, 0.0)
    training = {silo.name for silo in job.spec.silos} - job.spec.test_silos
    history = []
    for number, evaluations in enumerate(rounds, 1):
        recorder.open_evaluation()
        for silo, (examples, metrics) in evaluations.items():
            received = metrics_of(to_message(job, examples, metrics), JobTerms.of(job).metrics)
            recorder.add_evaluation(ev.EvaluationArrived(silo, 1, number, 1, examples, received))
        record = recorder.record_of(number, 0.0, 0.0)
        record.closing = closing if number == len(rounds) else ""
        evaluated = len(training & evaluations.keys())
        recorder.close_evaluation(record, do.CloseEvaluation(number, evaluated, len(training) - evaluated))
        recorder.gate.note_release(record)
        history.append(json.loads(json.dumps(record.to_json(), allow_nan=False)))
    results = recorder.gate.list_final_results() if with_results else []
    return [dict(add_results(record, results)) for record in history]


def report_of(*history: records.Record) -> Report:
    return Report("study", "Complete", "AllRoundsCommitted", total=history[-1].round, settings={}, records=history)


def _add_vectors(terms: JobTerms, received: Sequence[tuple[int, Mapping[str, float]]]) -> Reducer:
    extra = EvaluationCensus(terms)
    reducers = [Reducer(terms.ranges, subgroups=with_missing(terms.subgroups)) for _ in received]
    entries = []
    for reducer, evaluation in zip(reducers, received, strict=True):
        reducer.add(*evaluation)
        entry = census.encode_entry(census.describe_metrics(reducer), terms.sent_metrics)
        entries.append(entry.tobytes() + extra.encode(reducer).tobytes())
    layout = MetricWords(entries, terms.sent_metrics, terms.threshold, terms.min_cohort, evaluation=extra)
    total = Reducer(terms.ranges)
    assert layout.decode(np.sum([layout.encode(one) for one in reducers], axis=0), len(reducers), total)
    return total


def split(measure, *arrays, silos: int = 3) -> list[tuple[int, dict[str, float]]]:
    """Deals the rows out to the silos in blocks, and measures each block as the metric ``m``."""
    blocks = np.array_split(np.arange(len(arrays[0])), silos)
    return [(len(rows), {"m": measure(*(array[rows] for array in arrays))}) for rows in blocks]
