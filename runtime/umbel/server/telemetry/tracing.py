"""Sends one OpenTelemetry trace for each round when the round is released.

A trace is made from the record of the round, so that it contains nothing about a single client. Traces are sent if
OTEL_EXPORTER_OTLP_ENDPOINT says where to; OpenTelemetry's other variables work too. If OpenTelemetry is not installed,
the server does not start. With UMBEL_TRACES=IfInstalled, which a hub sets for all its jobs, it runs without traces.
"""

import os
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Protocol

from umbel.core.round_record import RoundRecord
from umbel.errors import UmbelError

ENDPOINTS = ("OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")
MODE = "UMBEL_TRACES"
IF_INSTALLED = "IfInstalled"
SERVICE = "umbel-server"
NANOSECONDS = 10**9
STEPS = {  # phase of a record -> name of the span
    "gather": "select",
    "close": "aggregate",
    "checkpoint": "checkpoint",
    "evaluate": "evaluate",
    "release": "release",
}


class TracingMissing(UmbelError, ValueError):
    """The error that traces are wanted, but OpenTelemetry is not installed."""


class Traces(Protocol):
    """A receiver of the traces of rounds."""

    def released(self, record: RoundRecord) -> None: ...
    def close(self) -> None: ...


class NoTraces:
    """The `Traces` of a server that has tracing turned off."""

    def released(self, record: RoundRecord) -> None:
        return None

    def close(self) -> None:
        return None


class RoundTraces:
    """The `Traces` implementation that exports through OpenTelemetry.

    Args:
        provider: OpenTelemetry's TracerProvider.
        job: The attributes of every trace.
    """

    def __init__(self, provider: Any, job: Mapping[str, str]) -> None:
        self._provider = provider
        self._tracer = provider.get_tracer("umbel.server")
        self._job = job

    def released(self, record: RoundRecord) -> None:
        from opentelemetry.context import Context
        from opentelemetry.trace import Status, StatusCode, set_span_in_context

        spans = list(steps(record))
        attributes = {**self._job, "umbel.round": record.round, "umbel.attempt": record.attempt}
        ending = {"umbel.outcome": record.outcome, **({"umbel.reason": record.reason} if record.reason else {})}
        began = spans[0][1]
        ended = spans[-1][2]
        root = self._tracer.start_span("round", Context(), attributes={**attributes, **ending}, start_time=began)
        if record.outcome != "Committed":
            root.set_status(Status(StatusCode.ERROR, record.reason))
        for name, start, end in spans:
            span = self._tracer.start_span(name, set_span_in_context(root, Context()), start_time=start)
            span.end(end)
        root.end(ended)

    def close(self) -> None:
        """Send the remaining traces, for a few seconds at most."""
        self._provider.shutdown()


def steps(record: RoundRecord) -> Iterator[tuple[str, int, int]]:
    """Yields the name, start and end of each step, in Unix nanoseconds. A step begins when the one before it ends."""
    at = record.started - record.seconds["gather"]
    for name, seconds in _durations(record):
        yield name, int(at * NANOSECONDS), int((at + seconds) * NANOSECONDS)
        at += seconds


def _durations(record: RoundRecord) -> Iterator[tuple[str, float]]:
    for phase, seconds in record.seconds.items():
        if phase == "train" and record.counts is not None:
            yield "broadcast", min(record.broadcast, seconds)
            yield "collect", max(0.0, seconds - record.broadcast)
        elif phase != "train" and (seconds or phase == "release"):
            yield STEPS[phase], seconds


def traces(namespace: str, job: str, version: str, log: Callable[[str], None]) -> Traces:
    """Creates the trace exporter that the environment variables ask for.

    Args:
        log: Called with an event name if traces are skipped because OpenTelemetry is not installed.

    Raises:
        TracingMissing: Traces are required, but OpenTelemetry is not installed.
    """
    if not any(os.environ.get(name) for name in ENDPOINTS):
        return NoTraces()
    try:
        from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
        from opentelemetry.sdk.resources import Resource
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import BatchSpanProcessor
    except ImportError:
        if os.environ.get(MODE) == IF_INSTALLED:
            log("traces_missing")
            return NoTraces()
        raise TracingMissing(
            "OTEL_EXPORTER_OTLP_ENDPOINT is set, but OpenTelemetry is not installed; pip install opentelemetry-sdk "
            "opentelemetry-exporter-otlp-proto-http, or unset the variable"
        ) from None
    resource = Resource.create({"service.name": SERVICE, "service.version": version})
    provider = TracerProvider(resource=resource, shutdown_on_exit=False)
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    return RoundTraces(provider, {"umbel.namespace": namespace, "umbel.job": job})
