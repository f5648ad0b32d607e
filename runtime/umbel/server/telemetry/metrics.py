"""The server's Prometheus metrics. Each is declared in `metric_names`.

Numbers that come from members are collected in `Traffic` and `RoundRecord`, and get here in one step when they are
published. This happens on the event loop, which also answers Prometheus, so that no answer contains half of a round.
"""

import contextlib
import itertools
from collections.abc import Mapping, Sequence
from typing import Any

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Gauge,
    Histogram,
    disable_created_metrics,
    generate_latest,
)

from umbel.core.round_record import RoundRecord
from umbel.errors import UmbelError
from umbel.rounds.actions import RoundOutcomes
from umbel.server.telemetry.container_collector import register_resource_metrics
from umbel.server.telemetry.metric_names import CONSTANT, LABELS, METRICS, RELEASED, SECONDS, DeclaredMetric
from umbel.server.telemetry.traffic import Traffic

KINDS: dict[str, Any] = {"gauge": Gauge, "counter": Counter, "histogram": Histogram}


class LabelError(UmbelError, ValueError):
    """A metric, label or label value is not declared, or a buffered metric was set directly."""


class ServerMetrics:
    """The Prometheus metrics of one server.

    Args:
        metric_names: The names of the job's metrics, which are the values of the label ``metric``.
    """

    def __init__(self, namespace: str, job: str, metric_names: Sequence[str]) -> None:
        disable_created_metrics()  # type: ignore[no-untyped-call]
        self.registry = CollectorRegistry()
        register_resource_metrics(self.registry)
        self._constant = dict(zip(CONSTANT, (namespace, job), strict=True))
        self._metric_names = tuple(metric_names)
        self._collectors = {name: self._make(name, declared) for name, declared in METRICS.items()}
        labels = {label: value for label, (value,) in METRICS["fl_build_info"].labels.items()}
        self.set("fl_build_info", 1, **labels)

    def _make(self, name: str, declared: DeclaredMetric) -> Any:
        if not declared.labels.keys() <= LABELS:
            raise LabelError(f"{name}: labels {sorted(declared.labels)} are not all allowed")
        names = [*self._constant, *declared.labels]
        more = {"buckets": SECONDS} if declared.kind == "histogram" else {}
        collector = KINDS[declared.kind](name, declared.help, names, registry=self.registry, **more)
        for combination in [] if declared.when_known else itertools.product(*self._values(declared)):
            collector.labels(*self._constant.values(), *combination)
        return collector

    def _values(self, declared: DeclaredMetric) -> list[tuple[str, ...]]:
        return [values or self._metric_names for values in declared.labels.values()]

    def _series(self, name: str, labels: Mapping[str, str]) -> list[str]:
        """Returns all label values in their order. Raises LabelError for a name that is not declared."""
        declared = METRICS.get(name)
        if declared is None:
            raise LabelError(f"{name} is not a metric of the server")
        if labels.keys() != declared.labels.keys():
            raise LabelError(f"{name} has the labels {sorted(declared.labels)}")
        for label, allowed in zip(declared.labels, self._values(declared), strict=True):
            if labels[label] not in allowed:
                raise LabelError(f"{name}: {label} cannot be {labels[label]!r}")
        return [*self._constant.values(), *(labels[label] for label in declared.labels)]

    def _child(self, name: str, **labels: str) -> Any:
        return self._collectors[name].labels(*self._series(name, labels))

    def _remove(self, name: str, **labels: str) -> None:
        series = self._series(name, labels)
        with contextlib.suppress(KeyError):  # prometheus-client 0.21 raises it for a series that does not exist
            self._collectors[name].remove(*series)

    # ---- metrics that may change at any time

    def set(self, name: str, value: float | None, **labels: str) -> None:
        """Sets a metric, or removes it if ``value`` is None.

        Raises:
            LabelError: The labels do not match the declaration, or the metric is buffered.
        """
        child = self._unbuffered(name, labels)
        if value is None:
            self._remove(name, **labels)
        else:
            child.set(value)

    def add(self, name: str, value: float, **labels: str) -> None:
        """Increases a metric by ``value``.

        Raises:
            LabelError: The labels do not match the declaration, or the metric is buffered.
        """
        self._unbuffered(name, labels).inc(value)

    def _unbuffered(self, name: str, labels: Mapping[str, str]) -> Any:
        series = self._series(name, labels)
        if METRICS[name].buffered:
            raise LabelError(f"{name} moves only when a round is published")
        return self._collectors[name].labels(*series)

    def text(self) -> bytes:
        return generate_latest(self.registry)

    # ---- buffered metrics

    def publish_round(self, record: RoundRecord, residences: Sequence[float]) -> None:
        """Publishes all numbers of a released round.

        Args:
            residences: See `Traffic`.
        """
        if record.counts is not None:
            self._publish_counts(record.counts)
            self._child("fl_rounds_total", outcome=record.outcome.lower()).inc()
            self._child("fl_round_start_timestamp_seconds").set(record.started)
            self._child("fl_round_duration_seconds").observe(sum(record.seconds.values()))
        for reason, count in record.withheld.items():
            self._child("fl_metrics_withheld_total", reason=reason).inc(count)
        self._publish_values(record)
        for phase, seconds in record.seconds.items():
            if seconds:
                self._child("fl_round_phase_duration_seconds", phase=phase).observe(seconds)
        for seconds in sorted(residences):
            self._child("fl_update_residency_seconds").observe(seconds)

    def _publish_counts(self, counts: RoundOutcomes) -> None:
        outcomes = {
            "full": counts.full,
            "partial": counts.partial,
            "declined": counts.declined,
            "timed_out": counts.timed_out,
            "lost": counts.lost,
        }
        self._child("fl_round_clients", stage="invited").set(counts.invited)
        for outcome, count in outcomes.items():
            self._child("fl_round_clients", stage=outcome).set(count)
            self._child("fl_client_updates_total", outcome=outcome).inc(count)
        for reason, count in counts.rejected.items():
            self._child("fl_client_updates_rejected_total", reason=reason).inc(count)

    def _publish_values(self, record: RoundRecord) -> None:
        """Remove the values of earlier rounds that this round does not release."""
        committed = record.counts is not None and record.outcome == "Committed"
        self._put("fl_round_examples", record.examples)
        if committed:
            self._put("fl_model_update_norm", record.update_norm)
        happened = {"train": committed, "evaluate": record.seconds["evaluate"] > 0}
        for phase in RELEASED:
            if happened[phase]:
                self.publish_metrics(phase, getattr(record, phase))

    def publish_metrics(self, phase: str, values: Mapping[str, float]) -> None:
        """Replaces all of the model's metrics in one phase."""
        self._put("fl_model_loss", values.get("loss"), phase=phase)
        for name in (*self._metric_names, *(values.keys() - {"loss", *self._metric_names})):
            self._put("fl_model_metric", values.get(name), phase=phase, metric=name)

    def _put(self, name: str, value: float | None, **labels: str) -> None:
        if value is None:
            self._remove(name, **labels)
        else:
            self._child(name, **labels).set(value)

    def publish_traffic(self, traffic: Traffic, buffered_bytes: int) -> None:
        """Publish the traffic since the last call."""
        self._child("fl_transfer_bytes_total", direction="up").inc(traffic.up)
        self._child("fl_transfer_bytes_total", direction="down").inc(traffic.down)
        self._child("fl_update_saved_bytes_total").inc(traffic.saved)
        for (method, code), count in traffic.requests.items():
            self._child("fl_grpc_requests_total", method=method, code=code).inc(count)
        for reason, count in traffic.refused.items():
            self._child("fl_client_updates_rejected_total", reason=reason).inc(count)
        for outcome, count in traffic.joins.items():
            self._child("fl_join_requests_total", outcome=outcome).inc(count)
        self._child("fl_server_update_buffer_bytes").set(buffered_bytes)
