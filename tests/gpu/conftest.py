"""Finds the accelerator, and ends the run with a table for a report."""

import contextlib
import functools
import platform
from collections.abc import Iterator
from importlib import metadata
from typing import Any, NamedTuple

import pytest


class Accelerator(NamedTuple):
    kind: str
    count: int
    name: str


@functools.cache
def find_accelerator() -> Accelerator:
    import torch

    for kind in ("cuda", "xpu"):
        gpus = getattr(torch, kind)
        if gpus.is_available():
            return Accelerator(kind, gpus.device_count(), f"{gpus.device_count()} x {gpus.get_device_name(0)}")
    if torch.backends.mps.is_available():
        return Accelerator("mps", 1, "Apple's GPU")
    return Accelerator("cpu", 2, "torch has found no accelerator, so these jobs have run on the CPU")


@pytest.fixture
def accelerator() -> Accelerator:
    return find_accelerator()


@pytest.fixture
def gpu(accelerator: Accelerator) -> Iterator[str]:
    """The accelerator's device. Without one, it is the CPU, on which Umbel then takes a GPU's code paths."""
    from gpu_paths import as_on_gpu

    with as_on_gpu() if accelerator.kind == "cpu" else contextlib.nullcontext():
        yield accelerator.kind


def pytest_terminal_summary(terminalreporter: Any) -> None:
    reports = [
        report
        for outcome in ("passed", "skipped", "failed", "error")
        for report in terminalreporter.stats.get(outcome, ())
        if report.nodeid.startswith("tests/gpu/")
    ]
    if not reports:
        return
    versions = ", ".join(f"{name} {metadata.version(name)}" for name in ("umbel", "torch", "lightning", "transformers"))
    write = terminalreporter.write_line
    write(f"\n{find_accelerator().name}\n{platform.platform()}, Python {platform.python_version()}, {versions}\n")
    write("| job | result | largest difference from the run without Umbel | seconds |\n|---|---|---|---|")
    for report in reports:
        job = report.nodeid.rpartition("::test_")[2].rpartition("[")[2].removesuffix("]")
        difference = dict(report.user_properties).get("difference", "")
        write(f"| {job} | {report.outcome} | {difference} | {report.duration:.0f} |")
