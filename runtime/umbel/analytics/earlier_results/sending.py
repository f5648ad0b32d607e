"""The server's side: it finds the results that columns use, and sends them with its questions."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from numpy.typing import NDArray

from umbel.analytics.models.prediction import FITTED, fitted_model
from umbel.manifest.earlier_steps import all_results, results_used
from umbel.manifest.expressions import EarlierResult
from umbel.manifest.fields.analysis import Analysis
from umbel.sdk.questions import ProgramError, Silos, SilosRefused

Outcomes = Sequence[Mapping[str, Any]]  # of the steps so far


@dataclass(frozen=True, slots=True)
class _InformedSilos:
    """The silos of a job, which get ``results`` with every question."""

    silos: Silos
    results: Mapping[str, Any]

    def __len__(self) -> int:
        return len(self.silos)

    def sum(self, name: str, /, **payload: Any) -> dict[str, NDArray[Any]]:
        try:
            return self.silos.sum("with_results", results=self.results, name=name, payload=payload)
        except SilosRefused as error:
            raise SilosRefused(name, error.refusals) from error.__cause__


def attach_results(silos: Silos, analysis: Analysis, done: Outcomes) -> Silos:
    """Returns silos that can compute every column whose results are known after the steps ``done``."""
    values = {str(result): _look_up_result(analysis, done, result) for result in all_results(analysis)}
    known = {name: value for name, value in values.items() if value is not None}
    return _InformedSilos(silos, known) if known else silos


def required_results(analysis: Analysis, done: Outcomes) -> dict[str, Any]:
    """Returns what the next step's result says about the results that it uses. Raises ProgramError if one is absent."""
    uses = []
    for result in results_used(analysis, len(done)):
        index = analysis.named_steps[result.step]
        if "failed" in done[index]:
            raise ProgramError(f"it needs {result}, but step {index + 1} failed; correct that step")
        if _look_up_result(analysis, done, result) is None:
            raise ProgramError(f"it needs {result}, which step {index + 1} does not publish; use a number instead")
        uses.append({"result": str(result), "stepIndex": index})
    return {"uses": uses} if uses else {}


def _look_up_result(analysis: Analysis, done: Outcomes, result: EarlierResult) -> float | dict[str, Any] | None:
    """Returns a model, a mean or a standard deviation. It is None unless its step is done, and has published it."""
    index = analysis.named_steps[result.step]
    if index >= len(done) or "failed" in done[index]:
        return None
    model = analysis.steps[index].glm
    if model:
        return done[index].get(FITTED) or fitted_model(analysis, model, done[index])
    summary = next(column["all"] for column in done[index]["columns"] if column["name"] == result.column)
    value = (summary or {}).get("mean" if result.function == "mean" else "std")
    return float(value) if value is not None and math.isfinite(value) else None
