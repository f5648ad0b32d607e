"""The trial of an analysis: runs its steps on one silo's table, by the job's own reader, questions and rules."""

from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from numpy.typing import NDArray

from umbel.analytics import driver
from umbel.analytics.sent_sums import list_sent_sums
from umbel.analytics.table_faults import checked_table
from umbel.common.contracts.analysis_trial_result import TriedAnalysis
from umbel.common.contracts.trial_messages import TrialRequest
from umbel.core.questions.in_process import run_in_process
from umbel.job import parse
from umbel.provenance.data_digest import digest_dataset, start_digest
from umbel.sdk.context import Dataset
from umbel.sdk.questions import ProgramContext, ProgramError, QuestionContext, Silos, SilosRefused
from umbel.tables.settings import TableSettings
from umbel.tables.table import Table


def try_analysis(request: TrialRequest) -> TriedAnalysis:
    """Runs the analysis on one silo's table, and returns its result or the table's faults.

    Raises:
        UmbelError: The trial cannot be run.
    """
    spec = parse(request.manifest).spec
    assert spec.analysis is not None
    dataset = next(silo.dataset for silo in spec.silos if silo.name == request.silo)
    if request.data is None:
        return TriedAnalysis([f"datasets.{dataset}: has no path, so there is no table; set its path in the site file"])
    at_start = start_digest(request.data)
    table = checked_table(Path(request.data), spec.analysis, TableSettings.model_validate(request.table))
    if isinstance(table, list):
        return TriedAnalysis(faults=table)
    silo = QuestionContext(
        request.silo,
        Dataset(dataset, Path(request.data)),
        seed=spec.seed,
        analysis=spec.analysis_json(),
        table=request.table,
        min_examples=spec.privacy.min_examples,
        min_cohort=1,
        state_dir=Path(request.state),
        cache={Table: table},
    )
    with table:
        result = run_in_process(_run_steps_alone, driver.app, [silo], progress=partial(print, flush=True)).result
    digest = at_start.result()
    facts = {"rows": f"{table.rows:,}", **table.facts, "data digest": digest.value or f"none: {digest.none_because}"}
    if digest_dataset(request.data) != digest:
        facts["data digest"] += "; the dataset has changed during the trial"
    sums = [
        f"Step{'s' * (len(numbers) > 1)} {', '.join(map(str, numbers))}: {kind.text}"
        for kind, numbers in list_sent_sums(spec.analysis, by_silo=spec.results.by_silo).items()
    ]
    return TriedAnalysis(result.pop("refusals"), result, sums, facts)


def _run_steps_alone(silos: Silos, ctx: ProgramContext) -> dict[str, Any]:
    """Is the job's program, but returns a result even if all steps have failed, and adds the silo's refusals."""
    watched = _WatchedSilo(silos)
    try:
        result = driver.program(watched, ctx)
    except ProgramError:
        steps = ctx.state["steps"]
        if not watched.refusals and not all("failed" in step for step in steps):
            raise
        result = {"silos": 1, "minExamples": ctx.min_examples, "labels": {}, "steps": steps}
    return result | {"refusals": list(dict.fromkeys(watched.refusals))}


@dataclass
class _WatchedSilo:
    """The one silo of a trial. Unlike a lack of rows, each of its ``refusals`` would fail a step for all silos."""

    silos: Silos
    refusals: list[str] = field(default_factory=list)

    def __len__(self) -> int:
        return len(self.silos)

    def sum(self, name: str, /, **payload: Any) -> dict[str, NDArray[Any]]:
        try:
            return self.silos.sum(name, **payload)
        except SilosRefused as error:
            self.refusals.append(str(error.__cause__))  # the silo's own text, which a hub does not get
            raise
