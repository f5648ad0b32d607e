"""Copies what a Complete job has left on its volume into the directory of a run, where `umbel.Run` reads it."""

from __future__ import annotations

from dataclasses import dataclass

from umbel.api import Run
from umbel.manifest.checks.risks import CONDITION as SETTINGS_AT_RISK
from umbel.report import notebook
from umbel.report.energy.settings import Energy
from umbel.report.page import render
from umbel.runner.directory import RunDirectory
from umbel_operator import names
from umbel_operator.cli.results import job_report, job_results, job_screen, volumes
from umbel_operator.cli.results.model import readable
from umbel_operator.conditions import find
from umbel_operator.hub import reasons
from umbel_operator.kube import Kube, Object


@dataclass(frozen=True)
class HubRun(Run):
    """The result of a job on a hub. A notebook displays the hub's report, since the silos' files are not here."""

    def _repr_html_(self) -> str:
        return notebook.embedded(self.report.read_text("utf-8")) if self.report.exists() else ""


async def download_results(kube: Kube, job: Object, directory: RunDirectory) -> Run:
    """May be repeated. Raises CliError, ApiError or OSError."""
    meta = job["metadata"]
    volume = await readable(kube, meta["namespace"], meta["name"], names.job_uid(job))
    if job_results.has_results(volume):
        results = await job_results.read(kube, volume, volume.image)
        job_results.save(results, directory.path)
        if "analysis" in job["spec"]:
            silos = await job_report.read_silos(kube, volume, job, volume.image)
            directory.report.write_text(job_results.page(meta["name"], results, silos), "utf-8")
    else:
        await _download_training(kube, job, volume, directory)
    facts = directory.facts
    facts.outcome = reasons.COMPLETE
    facts.reason = find(job["status"]["conditions"], reasons.COMPLETE)["reason"]
    # As after a local run, they say what has happened, and not what might have.
    risks = find(job["status"]["conditions"], SETTINGS_AT_RISK).get("message", "").splitlines()
    facts.warnings = [warning for warning in job_screen.warnings(job) if warning not in risks]
    facts.versions = {}  # those of this machine have had no part in the result
    directory.save()
    return HubRun(facts.outcome, facts.reason, directory.path)


async def _download_training(kube: Kube, job: Object, volume: volumes.ModelVolume, directory: RunDirectory) -> None:
    image = volume.image
    if job["spec"]["rounds"]["total"]:  # else the job has only evaluated the initial model
        await volumes.fetch(kube, volume, directory.model, image, best=False)
    if volume.best:
        await volumes.fetch(kube, volume, directory.best, image, best=True)
    directory.server_state.mkdir(parents=True, exist_ok=True)
    directory.history.write_bytes(await volumes.read_files(kube, volume, image, job_report.HISTORY))
    if job["status"].get("initialMetrics"):
        directory.initial_evaluation.write_bytes(await volumes.read_files(kube, volume, image, job_report.INITIAL))
    directory.report.write_text(render(await job_report.read_report(kube, volume, job, image, Energy())), "utf-8")
