"""The silos' metrics, from their messages to what the server stores and publishes."""

import json
import math
import sys

import numpy as np
import pytest
from fuzz.harness import EDITS, damage, harness
from hypothesis import example, given
from hypothesis import strategies as st
from unit.rounds.play import Play, job, last

from umbel.aggregation.metric_total import FEWER_EXAMPLES
from umbel.core.recorder import Recorder
from umbel.privacy import counts
from umbel.privacy.noise import Noise
from umbel.privacy.terms import noise_of
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.secure_aggregation import census
from umbel.secure_aggregation.metric_words import MetricWords
from umbel.server.released_rounds import ReleasedRounds
from umbel.server.telemetry.metrics import ServerMetrics
from umbel.wire import umbel_pb2 as pb
from umbel.wire.evaluations import metrics_of

# A server only logs NumPy's warnings of an overflow.
pytestmark = pytest.mark.filterwarnings("ignore::RuntimeWarning")

SILOS = ("s0", "s1", "s2")
FOUR_NUMBERS = ("rmse", "r2", "mean", "concordance", "stratified_auc", "ratio")
NAMES = ["loss", "auc", "accuracy"]
BOUNDED = [{"name": name, "min": 0, "max": 1, "mean": True} for name in NAMES]
BUDGET = {"epsilon": 9, "delta": 1e-6, "clip": 1}
JOBS = {
    "plain": job(3, metrics=BOUNDED[1:]),
    "by silo": job(3, metrics=BOUNDED[1:], results={"bySilo": True}),
    "Example": job(3, metrics=BOUNDED, privacy={"differentialPrivacy": {"unit": "Example", **BUDGET}}),
    "Member": job(3, metrics=BOUNDED, privacy={"differentialPrivacy": {"unit": "Member", **BUDGET}}),
}

EXTREMES = [0.0, 5e-324, 1e-300, 0.5, 1.0, 9e149, -9e149, sys.float_info.max, -sys.float_info.max]
NUMBERS = st.sampled_from(EXTREMES) | st.floats()
COUNTS = st.sampled_from([1, 2, 20, 500, 2**53 - 1])
KEYS = st.integers(-4, 8) | st.sampled_from([1024, 1025, 2**20 - 1, -(2**20), 2**31 - 1])
CELLS = {
    **dict.fromkeys(("rmse", "r2"), st.fixed_dictionaries({0: COUNTS, 1: NUMBERS, 2: NUMBERS, 3: NUMBERS})),
    **dict.fromkeys(
        ("concordance", "concordance:difference"),
        st.fixed_dictionaries({0: COUNTS, 1: COUNTS, 2: COUNTS, 3: COUNTS | NUMBERS}),
    ),
    **dict.fromkeys(
        ("stratified_auc", "stratified_auc:difference"),
        st.fixed_dictionaries({0: COUNTS, 1: COUNTS, 2: NUMBERS, 3: NUMBERS}),
    ),
    "ratio": st.fixed_dictionaries({0: COUNTS | st.just(0), 1: COUNTS | st.just(0), 2: NUMBERS, 3: NUMBERS}),
    "bleu": st.fixed_dictionaries({0: COUNTS}, optional=dict.fromkeys(range(1, 11), COUNTS)),
    # The images, the objects and their images, and two bins each of all, the right and the ignored detections.
    "mean_average_precision:50:1": st.fixed_dictionaries(
        {-16384: COUNTS},
        optional=dict.fromkeys((-49152, 16384, -49151, -49150, -16383, -16382, 16385, 16386), COUNTS),
    ),
    "mean": st.fixed_dictionaries({0: COUNTS, 1: NUMBERS, 2: st.integers(0, 1), 3: st.integers(0, 1)}),
    **dict.fromkeys(
        [
            "auc",
            "average_precision",
            "auc:labels:2",
            "f1:labels:2",
            "too_large",
            "auc:macro:2",
            "average_precision:weighted:2",
            "recall:1",
            "f1:macro",
            "iou:foreground",
            "x",
        ],
        st.dictionaries(KEYS, COUNTS, max_size=4) | st.dictionaries(KEYS, NUMBERS, max_size=2),
    ),
}
# One kind with each silo's cells, since the server withholds a metric whose kinds differ.
POOLED = st.sampled_from(sorted(CELLS)).flatmap(
    lambda kind: st.tuples(st.just(kind), st.tuples(*[CELLS[kind]] * 3) | CELLS[kind].map(lambda cells: [cells] * 3))
)
EXTREME_R2 = ("r2", [{0: 2**53 - 1, 1: 1, 2: mean, 3: 0} for mean in (9e149, -9e149, 0)])


def read_cells(kind: str, cells: dict) -> dict[str, float]:
    report = pb.Evaluation(pooled={"loss": pb.Cells(kind=kind, keys=cells, values=cells.values())})
    return metrics_of(report, NAMES)


def publish(job_name: str, metrics_by_silo: list[dict[str, float]], examples: int, unmasked=None) -> None:
    """Evaluates a round with these metrics, stores and publishes it, and starts again from what is stored."""
    the_job = JOBS[job_name]
    terms = noise_of(the_job)
    recorder = Recorder(the_job, frozenset(), {}, 0.0, terms and Noise(terms, seed=0))
    play = Play(the_job)
    play.join_all()
    play.updates(*SILOS)
    play.committed()
    for silo, metrics in zip(SILOS, metrics_by_silo, strict=True):
        event = ev.EvaluationArrived(silo, 1, 1, 1, examples, metrics)
        recorder.add_evaluation(event)
        play.tell(event)
    if unmasked is not None:
        recorder.take_unmasked(unmasked, evaluation=True)
    record = recorder.record_of(1, 0.0, 0.0)
    released = recorder.close_evaluation(record, last(play.done, do.CloseEvaluation))
    assert all(map(math.isfinite, released.values.values()))
    play.evaluated(released.infinite, **released.values)
    ServerMetrics("default", "job", NAMES[1:]).publish_round(record, [])
    stored = json.loads(json.dumps(ReleasedRounds.from_json({}).after(record).to_json(), allow_nan=False))
    expected = released.values
    if terms is None:  # the gate leaves three digits, or two of a mean that lacks examples
        expected = {
            name: pytest.approx(value, rel=0.0501 if FEWER_EXAMPLES in record.pooled.get(name, {}) else 0.00501)
            for name, value in expected.items()
            if name not in recorder.gate.incomplete
        }
    assert ReleasedRounds.from_json(stored).rounds[-1]["evaluate"] == record.evaluate == expected
    assert play.restart().phase in ("Gathering", "Failed")


@harness
@given(st.sampled_from(sorted(JOBS)), POOLED, st.sampled_from([20, 10**9]))
@example("plain", EXTREME_R2, 20)
def test_cells(job_name, metric, examples) -> None:
    kind, cells_by_silo = metric
    publish(job_name, [read_cells(kind, cells) for cells in cells_by_silo], examples)


@harness
@given(st.sampled_from(sorted(JOBS)), st.lists(NUMBERS, min_size=1, max_size=4))
def test_plain_values_and_noisy_counts(job_name, numbers) -> None:
    names = [*NAMES, *counts.sent_names(dict.fromkeys(NAMES, (0, 1)))]
    publish(job_name, [dict(zip(names, numbers * len(names), strict=False))] * 3, 1000)


@harness
@given(st.sampled_from(["", *FOUR_NUMBERS, "recall:1", "auc"]), EDITS)
@example("", [(488, None, b"[" * 2000)])  # a mean beyond every float
@example("", [(64, None, b"\xff" * 8)])  # a negative count of clipped values
def test_unmasked_sums(kind, edits) -> None:
    """Under masks the server cannot check a silo's cells, and one silo can make the sum anything."""
    recorder = Recorder(JOBS["plain"], frozenset(), {}, 0.0)
    one_silo, unmasked = recorder.new_reducer(), recorder.new_reducer()
    four = {0: 40, 1: 20, 2: int(kind == "concordance"), 3: 40 * (kind == "ratio")}
    cells = four if kind in FOUR_NUMBERS else {0: 20, 1: 20}
    one_silo.add(40, read_cells(kind, cells) if kind else {"loss": 0.5})
    entry = census.encode_entry(census.describe_metrics(one_silo), NAMES).tobytes()
    layout = MetricWords([entry] * 3, NAMES, 3, 3)
    honest = (3 * layout.encode(one_silo)).tobytes()
    total = damage(honest, [(place, None, inserted) for place, _, inserted in edits])[: len(honest)]
    if layout.decode(np.frombuffer(total, np.uint64), 3, unmasked):
        assert edits or unmasked.sums["loss"].members == 3
        publish("plain", [{}] * 3, 1, unmasked)
