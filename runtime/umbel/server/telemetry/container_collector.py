"""Exports the CPU and memory of a process's container with their limits, so that a dashboard needs no other exporter.

A limit holds for all processes of the container, so the use is read from the control group that sets it. Without such
a group, the limit is the machine's, and the use is that of the process alone, from the library's `ProcessCollector`.
"""

import contextlib
import math
from collections.abc import Iterator
from pathlib import Path

from prometheus_client import CollectorRegistry, Metric, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from umbel.sizing import machine


def register_resource_metrics(registry: CollectorRegistry) -> None:
    """Adds all metrics whose names begin with ``process_``."""
    ProcessCollector(registry=registry)
    registry.register(ContainerCollector())


class ContainerCollector(Collector):
    """Reads the control groups at each scrape. What cannot be read has no sample."""

    def collect(self) -> Iterator[Metric]:
        memory_limit, memory_group = machine.find_memory_limit()
        cpu_limit, cpu_group = machine.find_cpu_limit()
        known_limit = memory_limit if math.isfinite(memory_limit) else None
        yield GaugeMetricFamily(
            "process_memory_limit_bytes", "Limit of the container, or else the machine.", known_limit
        )
        yield GaugeMetricFamily("process_cpu_limit_cores", "Limit of the container, or else the machine.", cpu_limit)
        memory = _read_working_set(memory_group) if memory_group else None
        yield GaugeMetricFamily("process_container_memory_bytes", "Working set of the whole container.", memory)
        cpu_seconds = _read_cpu_seconds(cpu_group) if cpu_group else None
        yield CounterMetricFamily("process_container_cpu_seconds", "CPU time of the whole container.", cpu_seconds)


def _read_working_set(group: Path) -> int | None:
    """As the kubelet does, this leaves out the cached files that the kernel would drop first."""
    for usage, inactive in (("memory.current", "inactive_file"), ("memory.usage_in_bytes", "total_inactive_file")):
        with contextlib.suppress(OSError, KeyError, ValueError):  # the files of the other version of control groups
            return max(0, int((group / usage).read_text()) - _read_counter(group / "memory.stat", inactive))
    return None


def _read_cpu_seconds(group: Path) -> float | None:
    with contextlib.suppress(OSError, KeyError, ValueError):
        return _read_counter(group / "cpu.stat", "usage_usec") / 1e6
    with contextlib.suppress(OSError, ValueError):
        # Version 1 counts the time in a controller of its own, which need not be mounted with the one that limits it.
        counting_group = machine.CGROUPS / "cpuacct" / group.relative_to(machine.CGROUPS / "cpu")
        return int((counting_group / "cpuacct.usage").read_text()) / 1e9
    return None


def _read_counter(file: Path, name: str) -> int:
    return int(dict(line.split() for line in file.read_text().splitlines())[name])
