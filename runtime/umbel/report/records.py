"""Reads the records of released rounds from ``history.jsonl`` and ``/status``."""

import json
import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from umbel.aggregation.partial_metrics import PARTIAL
from umbel.aggregation.release import MISSING_SILO
from umbel.common.contracts.final_results import add_results, read_results
from umbel.core.round_record import PHASES
from umbel.errors import CliError
from umbel.report.upgrade import upgrade_record

LOSS = "loss"
ONLY_LOSS = "only the loss is shown"
OUTCOMES = ("full", "partial", "declined", "rejected", "timedOut", "lost")
EVALUATION_FIELDS = (
    "evaluate",
    "evaluation",
    "pooled",
    "epsilon",
    "noise",
    "spread",
    "best",
    "by_silo",
    "external",
    "omitted",
    "kept_metrics",
)


@dataclass(frozen=True, slots=True)
class SiloResults:
    """The evaluation of a model in one silo, or in all test silos together.

    Attributes:
        role: Train or Evaluate.
        examples: None if it is withheld.
        intervals: The ends of the 95 % confidence interval of each metric that has one.
        missing: The number of test silos that did not evaluate, beside the ``silos`` that did.
        baselines: The silo's values for spec.results.compareWith, by the names of `name_gain`.
        kinds: The kind of each metric, which is empty for a mean over silos. Releases before 0.9 stored none.
        pooled: The curves and further statistics of each pooled metric.
        omitted: How many of the ``silos`` are not behind a metric.
        partial: The metrics that cover fewer than all examples, and so are rounded.
        kept_metrics: The metrics that a closing round has kept from the round before.
        kept_examples: The number of examples in that round.
    """

    role: str
    examples: int | None
    metrics: Mapping[str, float]
    intervals: Mapping[str, Sequence[float]]
    missing: int = 0
    baselines: Mapping[str, float] = field(default_factory=dict)
    silos: int = 1
    kinds: Mapping[str, str] = field(default_factory=dict)
    pooled: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    omitted: Mapping[str, int] = field(default_factory=dict)
    partial: Sequence[str] = ()
    kept_metrics: Sequence[str] = ()
    kept_examples: int | None = None

    def count_examples(self, metric: str) -> int | None:
        """Returns the size of the evaluation that has measured this metric, with any examples that lack a value."""
        return self.kept_examples if metric in self.kept_metrics else self.examples

    @classmethod
    def parse(cls, data: Mapping[str, Any]) -> SiloResults:
        """Builds the results from their JSON form."""
        kept = data.get("keptMetrics", ())
        examples = None if data["examples"] is None else int(data["examples"])
        intervals = {str(name): [float(end) for end in ends] for name, ends in dict(data["intervals"]).items()}
        return cls(
            role=str(data.get("role", "Evaluate")),
            examples=examples,
            metrics=_finite(data["metrics"]),
            intervals=intervals,
            missing=int(data.get("missing", 0)),
            baselines=_finite(data.get("baselines")),
            silos=int(data.get("silos", 1)),
            kinds=dict(data.get("kinds", {})),
            pooled=dict(data.get("pooled", {})),
            omitted=dict(data.get("omitted", {})),
            partial=tuple(data.get(PARTIAL, ())),
            kept_metrics=tuple(name for name in kept if name in data["metrics"]),
            kept_examples=None if data.get("keptExamples") is None else int(data["keptExamples"]),
        )


@dataclass(frozen=True, slots=True)
class Record:
    """A released round.

    Attributes:
        client_seconds: The time from the opening of the round until each update arrived, summed over the updates. None
            if it was not released.
        seconds: The duration of each phase.
        idle_seconds: With ``away_seconds``, the time in queues and pauses; see `umbel.core.round_record`.
        counts: The number of members, by outcome.
        train: The released training metrics.
        evaluate: The released evaluation metrics.
        withheld: The number of values that were not released, by reason.
        clipped: The number of values outside the declared range, by metric.
        bytes_saved: The bytes saved by encoding the updates.
        update_error: The rounding error of the updates, as a fraction of their norm.
        evaluation: The numbers of ``silos``, ``missing`` silos and ``examples`` in the evaluation.
    """

    round: int
    attempt: int
    committed: bool
    reason: str = ""
    started: float = 0.0
    invited: int = 0
    examples: int | None = None
    update_norm: float | None = None
    bytes_up: int = 0
    bytes_down: int = 0
    client_seconds: float | None = None
    seconds: Mapping[str, float] = field(default_factory=dict)
    counts: Mapping[str, int] = field(default_factory=dict)
    train: Mapping[str, float] = field(default_factory=dict)
    evaluate: Mapping[str, float] = field(default_factory=dict)
    withheld: Mapping[str, int] = field(default_factory=dict)
    clipped: Mapping[str, int] = field(default_factory=dict)
    bytes_saved: int = 0
    update_error: float = 0.0
    evaluation: Mapping[str, int] = field(default_factory=dict)
    pooled: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)  # intervals and counts, by metric
    epsilon: float | None = None  # what the job had spent of its privacy budget
    noise: Mapping[str, float] = field(default_factory=dict)  # the standard deviation of each noised metric
    departures: Mapping[str, int] = field(default_factory=dict)  # from the algorithm's paper, by kind
    test: Mapping[str, float] = field(default_factory=dict)  # on a simulation's central test set
    spread: Mapping[str, Mapping[str, float]] = field(default_factory=dict)  # over a simulation's clients, by metric
    best: bool = False  # spec.model.keep has kept this round's model
    by_silo: Mapping[str, SiloResults] = field(default_factory=dict)  # with spec.results.bySilo, by the silo's name
    external: SiloResults | None = None  # pooled over the test silos
    idle_seconds: Mapping[str, float] = field(default_factory=dict)
    away_seconds: float = 0.0
    absent: int = 0  # silos that every round asks, and that were not there to be invited
    is_closing: bool = False  # a script's closing round, which does not train
    restored_round: int = 0  # the one whose model this closing round has brought back
    omitted: Mapping[str, int] = field(default_factory=dict)  # training silos that are not behind a pooled value
    subgroups: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)  # see `umbel.aggregation.subgroup_rows`
    kept_metrics: Sequence[str] = ()  # those that this closing round has from the round before

    @property
    def is_of_evaluation_job(self) -> bool:
        """Whether the job has only test silos."""
        has_training_silos = self.evaluation.get("silos") or self.evaluation.get("missing")
        return self.round == 0 and self.external is not None and not has_training_silos

    @property
    def test_silos(self) -> dict[str, SiloResults]:
        """The part of ``by_silo`` that is of test silos."""
        return {silo: own for silo, own in self.by_silo.items() if own.role == "Evaluate"}

    @property
    def shows_only_loss(self) -> bool:
        """Whether the training silos' other metrics are withheld, because the round or its evaluation lacks a silo."""
        if self.evaluation.get("silos"):
            lacks_silo, values = bool(self.evaluation.get("missing")), self.evaluate
        else:
            lacks_silo, values = self.examples is None, self.train
        return lacks_silo and bool(self.withheld.get(MISSING_SILO)) and values.keys() <= {LOSS}

    @property
    def test_shows_only_loss(self) -> bool:
        """The same for the test silos."""
        tested = self.external
        return bool(self.withheld.get(MISSING_SILO) and tested and tested.missing and tested.metrics.keys() <= {LOSS})

    @property
    def below_threshold(self) -> bool:
        """Whether a metric was withheld because too few silos or examples are behind it."""
        return any(self.withheld.get(reason) for reason in ("below_min_cohort", "below_min_examples"))


def parse(data: Mapping[str, Any]) -> Record:
    """Builds a record from its JSON form. Missing numbers count as 0.

    Raises:
        KeyError, TypeError, ValueError: If ``data`` is not a record.
    """
    data = upgrade_record(data)
    kept = tuple(str(name) for name in data.get("keptMetrics") or ())
    examples = data.get("examples")
    norm = data.get("updateNorm")
    spent = data.get("clientSeconds")
    return Record(
        round=int(data["round"]),
        attempt=int(data.get("attempt", 1)),
        committed=data.get("outcome", "Committed") == "Committed",
        reason=str(data.get("reason") or ""),
        started=float(data.get("started") or 0.0),
        invited=int(data.get("invited") or 0),
        absent=int(data.get("absent") or 0),
        is_closing=bool(data.get("closing") or data.get("restoredRound")),
        restored_round=int(data.get("restoredRound") or 0),
        examples=None if examples is None else int(examples),
        update_norm=None if norm is None else float(norm),
        bytes_up=int(data.get("bytesUp") or 0),
        bytes_down=int(data.get("bytesDown") or 0),
        client_seconds=None if spent is None else float(spent),
        seconds={p: float((data.get("seconds") or {}).get(p) or 0.0) for p in PHASES},
        idle_seconds=_finite(data.get("idleSeconds")),
        away_seconds=float(data.get("awaySeconds") or 0.0),
        counts={o: _count(data.get(o)) for o in OUTCOMES},
        train=_finite(data.get("train")),
        evaluate=_finite(data.get("evaluate")),
        evaluation={str(name): int(n) for name, n in (data.get("evaluation") or {}).items()},
        withheld={str(reason): int(n) for reason, n in (data.get("withheld") or {}).items()},
        clipped=_clipped(data.get("clipped") or {}),
        bytes_saved=int(data.get("bytesSaved") or 0),
        pooled=dict(data.get("pooled") or {}),
        epsilon=float(data["epsilon"]) if "epsilon" in data else None,
        noise=_finite(data.get("noise")),
        departures={str(kind): int(n) for kind, n in (data.get("departures") or {}).items()},
        test=_finite(data.get("test")),
        spread={str(name): _finite(values) for name, values in (data.get("spread") or {}).items()},
        update_error=float(data.get("updateError") or 0.0),
        best=bool(data.get("best")),
        by_silo={str(silo): SiloResults.parse(own) for silo, own in dict(data.get("bySilo") or {}).items()},
        omitted=dict(data.get("omitted") or {}),
        subgroups=dict(data.get("subgroups") or {}),
        kept_metrics=kept,
        external=SiloResults.parse(data["external"]) if data.get("external") else None,
    )


def read(path: Path) -> list[Record]:
    """Returns all rounds in a ``history.jsonl`` in order, with the job's final results; [] if there is no such file.
    Raises CliError like `parse_all`."""
    try:
        text = path.read_text("utf-8", "replace")
    except FileNotFoundError:
        return []
    return parse_all(text, str(path), read_results(path.parent))


def read_initial(path: Path) -> Record | None:
    """Returns the record of spec.evaluation.initial in its file; None if there is none."""
    return next(iter(read(path)), None)


def parse_all(text: str, name: str, results: Sequence[Mapping[str, Any]] = ()) -> list[Record]:
    """Returns all rounds in the text of a ``history.jsonl``, in order.

    After a crash the last line may be incomplete, and is ignored. A round may also appear twice, and counts once.

    Args:
        name: The file's name, for error messages.
        results: See `umbel.common.contracts.final_results`.

    Raises:
        CliError: If any other line is not a record.
    """
    lines = text.splitlines()
    by_attempt: dict[tuple[int, int], Record] = {}
    for number, line in enumerate(lines, 1):
        try:
            record = parse(add_results(json.loads(line), results))
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            if number == len(lines):
                break
            raise CliError(f"{name}, line {number}: is not a valid round record; remove that line") from error
        by_attempt[record.round, record.attempt] = record
    return _merge_late_evaluations(by_attempt)


def _merge_late_evaluations(by_attempt: dict[tuple[int, int], Record]) -> list[Record]:
    """Returns the records in order, with each late evaluation merged into the record of its round.

    A job that ends early evaluates its last model in a further line of that round, with the attempt 0.
    """
    merged = dict(by_attempt)
    for (round, attempt), trained in reversed(by_attempt.items()):
        if attempt and trained.committed and (late := merged.pop((round, 0), None)):
            merged[round, attempt] = _with_evaluation(trained, late)
    return [merged[key] for key in sorted(merged)]


def _with_evaluation(trained: Record, late: Record) -> Record:
    return replace(
        trained,
        **{name: getattr(late, name) for name in EVALUATION_FIELDS},
        bytes_up=trained.bytes_up + late.bytes_up,
        bytes_down=trained.bytes_down + late.bytes_down,
        seconds={phase: trained.seconds[phase] + late.seconds[phase] for phase in PHASES},
        withheld=dict(Counter(trained.withheld) + Counter(late.withheld)),
        clipped=dict(Counter(trained.clipped) + Counter(late.clipped)),
        test=late.test or trained.test,
    )


def final(records: Sequence[Record]) -> Mapping[str, float]:
    """Returns the evaluation of the last committed model; empty if it was not evaluated."""
    committed = [record for record in records if record.committed]
    return committed[-1].evaluate if committed else {}


def until_restored(records: Sequence[Record]) -> tuple[int, Sequence[Record]]:
    """Returns the earlier round to whose model a closing round has gone back, or 0, and the records whose `final`
    metrics are the job's. These end with that earlier round if the closing round has no evaluation."""
    restored = next((record.restored_round for record in reversed(records) if record.committed), 0)
    if not restored or final(records):
        return restored, records
    return restored, [record for record in records if record.round <= restored]


def incomplete(record: Record) -> list[str]:
    """Returns a remark if the round's metrics lack silos; otherwise none."""
    silos = record.evaluation.get("silos", 0)
    missing = record.evaluation.get("missing", 0)
    remark = f"evaluated by {silos} of {silos + missing} silos" if silos else "a silo is missing"
    if record.shows_only_loss:
        has_loss = LOSS in (record.evaluate if silos else record.train)
        return [f"{remark}, so {ONLY_LOSS if has_loss else 'no metric is shown'}"]
    return [remark] if missing and record.evaluate else []


def incomplete_test(record: Record) -> list[str]:
    """Returns a remark if the pooled metrics of the test silos lack silos; otherwise none."""
    tested = record.external
    if not (tested and tested.silos and tested.missing):
        return []
    remark = f"tested by {tested.silos} of {tested.silos + tested.missing} test silos"
    return [f"{remark}, so {ONLY_LOSS}" if record.test_shows_only_loss else remark]


def find_last_complete(records: Sequence[Record]) -> list[Record]:
    """Returns the last evaluations with all metrics of the training silos and of the test silos, where the last model
    has only a loss."""
    committed = [record for record in records if record.committed]
    found = []
    if committed and committed[-1].shows_only_loss:
        found += [record for record in committed if record.evaluate.keys() - {LOSS}][-1:]
    if committed and committed[-1].test_shows_only_loss:
        found += [record for record in committed if record.external and record.external.metrics.keys() - {LOSS}][-1:]
    return found


def evaluated_metrics(record: Record) -> dict[str, float]:
    """Returns what was measured on the round's model: by the silos, the test silos, and on a central test set."""
    external = record.external.metrics if record.external else {}
    return {
        **record.evaluate,
        **{f"{name} in test silos": value for name, value in external.items()},
        **_tested(record),
    }


def labelled(record: Record) -> Mapping[str, float]:
    """Returns the metrics of a round, ``loss`` first.

    Metrics of the training are named ``training …``, because they were not measured on the model that the round made.
    They are left out if the evaluation has the same metric.
    """
    training = {f"training {name}": value for name, value in record.train.items() if name not in record.evaluate}
    evaluation = {name: record.evaluate[name] for name in sorted(record.evaluate, key=lambda n: (n != LOSS, n))}
    return evaluation | _tested(record) | dict(sorted(training.items()))


def name_column(metric: str, taken: Collection[str]) -> str:
    """Returns the title of a metric's column in a table whose other columns have the titles ``taken``."""
    return f"metric {metric}" if metric in taken else metric


def _tested(record: Record) -> dict[str, float]:
    return {f"test {name}": value for name, value in record.test.items()}


def spread_columns(record: Record) -> dict[str, float]:
    """Returns values like ``loss std`` and ``loss worst tenth``."""
    return {
        f"{name} {statistic.replace('Tenth', ' tenth')}": value
        for name, spread in record.spread.items()
        for statistic, value in spread.items()
    }


def headline(record: Record) -> dict[str, float]:
    """Returns what a comparison shows of a model: its metrics, those of the test set, and the worst tenths."""
    worst = {name: value for name, value in spread_columns(record).items() if name.endswith(" worst tenth")}
    evaluated = record.external.metrics if record.external and record.is_of_evaluation_job else record.evaluate
    return {**evaluated, **_tested(record), **worst}


def metric_names(records: Iterable[Record]) -> list[str]:
    """Returns all names, ``loss`` first."""
    names = dict.fromkeys(name for r in records for name in (*r.train, *r.evaluate, *r.test))
    return sorted(names, key=lambda name: name != LOSS)


def _count(value: Any) -> int:
    """Returns a number, or the sum of numbers by reason."""
    return sum(int(n) for n in value.values()) if isinstance(value, Mapping) else int(value or 0)


def _clipped(phases: Mapping[str, Mapping[str, Any]]) -> dict[str, int]:
    counts: Counter[str] = Counter()
    for names in phases.values():
        counts.update({str(name): int(n) for name, n in names.items()})
    return dict(counts)


def _finite(values: Mapping[str, Any] | None) -> dict[str, float]:
    numbers = {str(name): float(value) for name, value in (values or {}).items() if value is not None}
    return {name: value for name, value in numbers.items() if math.isfinite(value)}
