"""Keeps a silo's own metrics in its state directory, beside the pooled metrics for comparison.

Pooled metrics alone can hide that the model is bad in one silo, or that this silo's labels are wrong.
"""

import contextlib
import json
import logging
import math
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

log = logging.getLogger("umbel.client")

FILE = "own-metrics.jsonl"
SETUP_FILE = "own-setups.jsonl"  # `parse` takes its lines after those of the other


class OwnEvaluation(NamedTuple):
    """How the model of a round did on this silo's held-out examples.

    Attributes:
        pooled: The metrics on the held-out examples of all training silos.
    """

    round: int
    examples: int
    metrics: Mapping[str, float]
    pooled: Mapping[str, float] = {}
    setup: Mapping[str, str] = {}  # see `umbel.common.contracts.gain_baselines`


def note(state: Path, job_uid: str, found: OwnEvaluation) -> None:
    """Appends a line. The job goes on if that fails."""
    finite = {name: float(value) for name, value in found.metrics.items() if math.isfinite(value)}
    _append(state, {"job": job_uid, "round": found.round, "examples": found.examples, "metrics": finite})


def note_pooled(state: Path, job_uid: str, round: int, metrics: Mapping[str, float]) -> None:
    """Appends the job's published metrics of a round, which the server tells with a later message."""
    _append(state, {"job": job_uid, "round": round, "pooled": dict(sorted(metrics.items()))})


def note_setup(state: Path, job_uid: str, round: int, setup: Mapping[str, str]) -> None:
    """Appends the settings and the data digest behind a round's evaluation."""
    _append(state, {"job": job_uid, "round": round, "setup": dict(setup)}, SETUP_FILE)


def _append(state: Path, line: Mapping[str, object], name: str = FILE) -> None:
    try:
        with (state / name).open("a", encoding="utf-8") as file:
            file.write(json.dumps(line) + "\n")
    except OSError as error:
        log.warning("%s cannot be written, so it lacks round %s: %s", state / name, line["round"], error.strerror)


def parse(content: bytes) -> list[OwnEvaluation]:
    """Returns the newest job's last evaluation of each round. The job's code can write to the file, and a crash can cut
    a line, so other lines are skipped."""
    rounds: dict[int, OwnEvaluation] = {}
    job = None
    for line in content.splitlines():
        with contextlib.suppress(ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError):
            given = json.loads(line)
            if "setup" in given and given["job"] == job:
                own = rounds[int(given["round"])]
                rounds[own.round] = own._replace(setup=dict(given["setup"]))
                continue
            if "pooled" in given:
                if given["job"] == job:
                    own = rounds[int(given["round"])]
                    rounds[own.round] = own._replace(pooled=_numbers(given["pooled"]))
                continue
            metrics = _numbers(given["metrics"])
            found = OwnEvaluation(int(given["round"]), int(given["examples"]), metrics)
            if given["job"] != job:
                job = given["job"]
                rounds = {}
            rounds[found.round] = found
    return [rounds[number] for number in sorted(rounds)]


def _numbers(given: Mapping[str, float]) -> dict[str, float]:
    return {name: float(value) for name, value in given.items()}
