"""Runs the ``spec.prepare`` of a simulation or a trial in this process, with the encoding and sums of a real job."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from umbel.client.loader import load_app
from umbel.core.questions.in_process import run_in_process
from umbel.errors import CliError
from umbel.manifest import preparation
from umbel.manifest.fields.rounds import MAX_SILOS
from umbel.programs.loading import load_program
from umbel.runner import tables
from umbel.runner.program_results import explain_failure
from umbel.sdk.context import copied
from umbel.sdk.questions import ProgramError, QuestionContext
from umbel.server.programs.preparation import keep_result, kept_result, result_of_model
from umbel.simulation.settings import SimulationPlan


def prepared(
    plan: SimulationPlan, state: Path, source: str, note: Callable[[str], None], *, alone: bool = False
) -> SimulationPlan:
    """Returns the plan with the preparation's result. A resumed simulation finds that result in ``state``.

    Args:
        alone: Whether this is one silo's trial.

    Raises:
        CliError, LoadError, InitialModelError, ModelUriError: The preparation has failed.
    """
    if plan.job.spec.prepare is None:
        return plan
    result = kept_result(state)
    if result is None:
        if preparation.asks(plan.job.spec):
            result = keep_result(state, _ask(plan, source, note, alone=alone))
        else:
            result = keep_result(state, result_of_model(plan.job, [Path(source)]))
    return replace(plan, job=preparation.with_result(plan.job, result))


def _ask(plan: SimulationPlan, source: str, note: Callable[[str], None], *, alone: bool) -> str:
    if plan.population > MAX_SILOS:
        raise CliError(f"spec.prepare: its sums need every client, and at most {MAX_SILOS}; simulate fewer clients")
    spec = preparation.program_job(plan.job).spec
    names = [silo.name for silo in spec.silos] if plan.silos else map(plan.name, range(plan.population))
    datasets = {name: plan.dataset_for(name) for name in names}
    # A trial releases nothing, and thresholds would keep the smallest silos out of a gain. Other programs than the
    # usual one may compute with them, and keep them.
    has_thresholds = not alone or spec.app.program != preparation.USUAL_APP["program"]
    silos = [
        QuestionContext(
            silo=name,
            dataset=dataset,
            config=copied(spec.settings().of(name)),
            seed=spec.seed,
            analysis=spec.analysis_json(),
            table=tables.of_dataset({name: dict(dataset.table or {})}, name),
            min_examples=spec.privacy.min_examples if has_thresholds else 0,
            min_cohort=spec.privacy.min_cohort if has_thresholds else 0,
        )
        for name, dataset in datasets.items()
    ]
    app = load_app(spec.app.client, [source])
    program = load_program(str(spec.app.program), [source], spec.seed)
    try:
        outcome = run_in_process(program, app, silos, config=copied(spec.app.config))
    except ProgramError as error:
        explain_failure(error.__cause__, note)
        raise CliError(f"spec.prepare: {error}") from None
    fault = preparation.result_fault(outcome.text, outcome.warning)
    if fault:
        raise CliError(f"spec.prepare: {fault}")
    return outcome.text
