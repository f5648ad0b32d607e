"""Measures the energy of this machine while a job runs, if energy.yaml asks for it.

CodeCarbon does it, which is an optional package. It reads the counters of processors and graphics cards, and estimates
what has none. It runs without network access.
"""

import contextlib
import json
import logging
from collections.abc import Iterator
from typing import Any

from umbel.common import files
from umbel.report.energy import settings as energy
from umbel.runner.directory import RunDirectory

SECONDS = 5.0  # between two readings


@contextlib.contextmanager
def measuring(run: RunDirectory) -> Iterator[None]:
    """Add what the machine needs during the block to the run's measured energy. Raises JobError if CodeCarbon is
    missing."""
    if not energy.read_for_run(run.energy).measure:
        yield
        return
    tracker = _tracker()
    tracker.start()
    try:
        yield
    finally:
        tracker.stop()
        total = run.measured_kwh + tracker.final_emissions_data.energy_consumed
        files.replace(run.measured, json.dumps({"kWh": total}).encode() + b"\n")


def _tracker() -> Any:
    logging.getLogger("codecarbon").setLevel(logging.CRITICAL)
    from codecarbon import OfflineEmissionsTracker

    return OfflineEmissionsTracker(
        country_iso_code="USA",  # one has to be given; only the energy is used
        output_methods=[],
        allow_multiple_runs=True,
        measure_power_secs=SECONDS,
        log_level="critical",
    )
