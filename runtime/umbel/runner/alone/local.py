"""Trains each silo of a local run or a simulation alone, before round 1, if spec.results.compareWith needs that.

alone/<silo>/  the trial's log, its model, and its metrics, which a resumed run does not compute again
"""

import contextlib
import json
import shutil
from collections.abc import Callable
from dataclasses import asdict, replace
from pathlib import Path

from umbel.client.environment.job_modules import imports_from
from umbel.client.loader import load_code
from umbel.common import files
from umbel.common.contracts import table_environment, trial_messages
from umbel.common.contracts.error_lines import find_error_text
from umbel.common.contracts.gain_baselines import BaselineMetrics, MetricExtremes, TrialMetrics, needs_trials
from umbel.common.processes.popen import running_module
from umbel.errors import CliError, UmbelError
from umbel.job import FederatedJob, Silo
from umbel.manifest.read import mapping
from umbel.provenance.data_digest import start_digest
from umbel.report.units import short
from umbel.runner import processes
from umbel.runner.alone.model import write_alone_model
from umbel.runner.alone.training import leave_others_out, say, train_alone
from umbel.runner.directory import RunDirectory
from umbel.runner.preparation import prepared
from umbel.simulation.settings import SimulationPlan

LOG = "trial.log"
LAST = "evaluation.json"
EXTREMES = "extremes.json"  # a run of Umbel 0.7 has none

Note = Callable[[str], None]


def run_trials(run: RunDirectory, job: FederatedJob, note: Note) -> dict[str, TrialMetrics]:
    """Returns each silo's metrics. Like its client, each trial has a process of its own."""

    def train(silo: Silo, folder: Path) -> TrialMetrics:
        data = run.facts.data.get(silo.dataset)
        request = trial_messages.TrialRequest(
            manifest=mapping(run.job),
            silo=silo.name,
            train=True,
            data=data,
            state=str(folder),
            paths=[run.facts.source],
            keeps=True,
        )
        table = table_environment.encode(run.facts.tables.get(silo.dataset, {}))
        environment = processes.environment() | table | request.encode()
        with (
            (folder / LOG).open("wb") as log,
            running_module(trial_messages.MODULE, [], environment, safe_path=True, stdout=log, stderr=log) as child,
        ):
            child.wait()
        _, has_facts, facts = (folder / LOG).read_text("utf-8", "replace").rpartition(trial_messages.FACTS)
        if child.returncode or not has_facts:
            raise CliError(find_error_text(processes.last_line(folder / LOG)))
        trial_facts = json.loads(facts.splitlines()[0])
        return TrialMetrics(BaselineMetrics(**trial_facts["last"]), MetricExtremes(**trial_facts["extremes"]))

    return _train_each(run, job, note, train)


def with_simulated_trials(run: RunDirectory, plan: SimulationPlan, note: Note) -> SimulationPlan:
    """Returns the plan with each silo's metrics. Like all simulated clients, the trials run in this process."""
    source = run.facts.source

    def train(silo: Silo, folder: Path) -> TrialMetrics:
        digest = start_digest(plan.dataset_for(silo.name).path)
        with (folder / LOG).open("w", encoding="utf-8") as log, contextlib.redirect_stdout(log), imports_from(source):
            own_plan = prepared(leave_others_out(plan, silo.name), folder, source, say, alone=True)
            training = train_alone(load_code(plan.job.spec.app.reference, [source]), own_plan, folder)
        write_alone_model(folder / trial_messages.MODEL, training, digest.result())
        return TrialMetrics(training.last, training.extremes)

    return plan if plan.baseline else replace(plan, trials=_train_each(run, plan.job, note, train))


def _train_each(
    run: RunDirectory, job: FederatedJob, note: Note, train: Callable[[Silo, Path], TrialMetrics]
) -> dict[str, TrialMetrics]:
    """Returns the metrics of each training silo's trial, and calls ``train`` for those that have none yet.

    A silo may be unable to train alone, as with a single class. It is then not compared, as in a real job.
    """
    if not needs_trials(job.spec.results.compare_with):
        return {}
    trials = {}
    for silo in (silo for silo in job.spec.silos if silo.name not in job.spec.test_silos):
        folder = run.path.resolve() / "alone" / silo.name
        if not (folder / LAST).exists():
            shutil.rmtree(folder, ignore_errors=True)  # what a stopped trial has left
            folder.mkdir(parents=True, mode=0o700)
            note(f"{silo.name} trains alone first ({short(folder / LOG)})")
            try:
                _write_metrics(folder, train(silo, folder))
            except UmbelError as error:
                note(f"warning: {silo.name} is not compared, since it failed to train alone: {error}")
                continue
        trials[silo.name] = _read_metrics(folder)
    return trials


def _write_metrics(folder: Path, trial: TrialMetrics) -> None:
    """Stores a trial's metrics. The last evaluation is written last, since it marks the trial as finished."""
    files.replace(folder / EXTREMES, json.dumps(asdict(trial)["extremes"]).encode())
    files.replace(folder / LAST, json.dumps(asdict(trial.last)).encode())


def _read_metrics(folder: Path) -> TrialMetrics:
    extremes = MetricExtremes(**json.loads((folder / EXTREMES).read_bytes())) if (folder / EXTREMES).exists() else None
    return TrialMetrics(BaselineMetrics(**json.loads((folder / LAST).read_bytes())), extremes)
