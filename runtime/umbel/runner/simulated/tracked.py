"""Runs the rounds of a simulation while the trackers of ``spec.tracking`` follow its history."""

from __future__ import annotations

from collections.abc import Callable
from io import TextIOWrapper
from typing import Protocol, TypeVar

from umbel.runner.directory import RunDirectory
from umbel.runner.progress import Presenter
from umbel.simulation.settings import SimulationPlan
from umbel.tracking.follower import Trackers


class HasOutcome(Protocol):
    """A result that says how a simulation has ended."""

    @property
    def outcome(self) -> str: ...


Result = TypeVar("Result", bound=HasOutcome)


def tracked(
    run: RunDirectory,
    plan: SimulationPlan,
    presenter: Presenter,
    history: TextIOWrapper,
    rounds: Callable[[TextIOWrapper], Result],
) -> Result:
    """Calls ``rounds``, which writes the history and the model, while the trackers follow it."""
    settings = {"population": plan.population, "baseline": plan.baseline or "none"}
    trackers = Trackers(plan.job, run.facts.uid, run.history, presenter.note, {"simulation": settings})
    if trackers.active:
        history.reconfigure(line_buffering=True)
    trackers.start()
    outcome = "Failed"
    try:
        result = rounds(history)
        outcome = result.outcome
        return result
    finally:
        trackers.finish(outcome, run.model)
