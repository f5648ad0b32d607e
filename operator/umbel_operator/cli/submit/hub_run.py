"""Copies what an ended job has left on its volume into the directory of a run, which then reads like a local one."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import yaml

from umbel.common import files, kept_log, silo_rows
from umbel.common.failure import bounded
from umbel.job import load
from umbel.manifest.checks.risks import CONDITION as SETTINGS_AT_RISK
from umbel.manifest.preparation import KEPT
from umbel.manifest.yaml_io import Dumper
from umbel.report.energy.settings import read as read_energy
from umbel.report.page import render
from umbel.report.units import as_best
from umbel.rounds.reasons import PROGRAM_COMPLETE
from umbel.runner.directory import RunDirectory
from umbel.runner.local import RunOutputs
from umbel.runner.reporting import write_report
from umbel.submitting import HubPlace
from umbel_operator import names, volume_reader
from umbel_operator.cli.overview import job_state
from umbel_operator.cli.results import job_report, job_results, job_screen, volumes
from umbel_operator.cli.results.model import readable
from umbel_operator.conditions import MESSAGE_CHARACTERS, find
from umbel_operator.hub import reasons
from umbel_operator.kube import CONFIG_MAP, Kube, Object

NEVER_STARTED = (reasons.INVALID_SPEC, reasons.NAME_TAKEN, reasons.DEADLINE_EXCEEDED)  # unless a round says otherwise
WARNINGS_ARE_GONE = "the job was deleted before its results were fetched, so its warnings are unknown"


def tie_to_job(run: RunDirectory, job: Object, kube: Kube, kubeconfig: Path | None) -> None:
    """Notes in the directory whose results it is for, and how that job is found again."""
    run.facts.uid = names.job_uid(job)
    run.facts.versions = {}  # those of this machine have no part in the result
    run.save()
    meta = job["metadata"]
    file = str(kubeconfig.resolve()) if kubeconfig else None
    HubPlace(meta["name"], meta["namespace"], kube.access.server, file, kube.access.context).save(run)


def dump_manifest(job: Object) -> bytes:
    """Returns a job's manifest, without what the cluster has added to its metadata."""
    metadata = {field: job["metadata"][field] for field in ("name", "namespace")}
    manifest = {"apiVersion": job["apiVersion"], "kind": job["kind"], "metadata": metadata, "spec": job["spec"]}
    return yaml.dump(manifest, Dumper=Dumper, sort_keys=False, allow_unicode=True).encode()


async def download_results(kube: Kube, job: Object, run: RunDirectory) -> RunOutputs:
    """Fills the directory for a job that has ended. May be repeated. Raises CliError, ApiError or OSError."""
    files.replace(run.job, dump_manifest(await _with_selected_silos(kube, job)))  # it may have been edited
    _note_ending(run, job)
    if await _has_files(kube, job):
        async with volume_reader.SharedReader() as reader:
            written = await _download_volume(kube, await _await_volume(kube, job, reader), job, run)
    else:
        written = RunOutputs(model=False, best="")
        write_report(run)
    run.save()  # last, since an outcome says that the directory is whole
    return written


async def download_retained(kube: Kube, volume: volumes.ModelVolume, run: RunDirectory) -> RunOutputs:
    """Like `download_results`, for a job that was deleted after its end."""
    run.facts.outcome = reasons.FAILED if volume.failure else reasons.COMPLETE
    run.facts.reason = volume.failure.get("reason", "")
    run.facts.warnings = [WARNINGS_ARE_GONE]
    async with volumes.with_one_pod(volume) as shared:
        written = await _download_volume(kube, shared, None, run)
    run.save()
    return written


async def _with_selected_silos(kube: Kube, job: Object) -> Object:
    """Returns a job that selects its silos as its server has read it, with a list of them."""
    if "siloSelector" not in job["spec"]:
        return job
    meta = job["metadata"]
    found = await kube.get(CONFIG_MAP, names.server(meta["name"]), meta["namespace"])
    silos = json.loads(found["data"]["job.json"])["spec"].get("silos") if found else None
    if not silos:
        return job
    spec = {field: value for field, value in job["spec"].items() if field != "siloSelector"}
    return {**job, "spec": {**spec, "silos": silos}}


def _note_ending(run: RunDirectory, job: Object) -> None:
    """Takes over what only the job's status knows, in the form that a local run gives it."""
    status = job["status"]
    facts = run.facts
    facts.outcome = job_state(job)
    ending = find(status["conditions"], facts.outcome)
    has_detail = facts.outcome == reasons.FAILED or ending["reason"] == PROGRAM_COMPLETE
    facts.reason = bounded(
        ": ".join(filter(None, (ending["reason"], ending.get("message") if has_detail else ""))), MESSAGE_CHARACTERS
    )
    rows = silo_rows.read_all(status)
    _store_rows(run, rows)
    # The warnings say what has happened, and not what might have. Those about silos follow from the rows.
    risks = find(status["conditions"], SETTINGS_AT_RISK).get("message", "").splitlines()
    left_out = {*risks, *silo_rows.warnings(rows)}
    facts.warnings = [warning for warning in job_screen.warnings(job) if warning not in left_out]
    facts.note_ending(facts.outcome, ending.get("message", ""))


def _store_rows(run: RunDirectory, rows: list[silo_rows.SiloRow]) -> None:
    run.server_state.mkdir(parents=True, exist_ok=True)
    files.replace(run.server_state / silo_rows.FILE, silo_rows.as_text(rows).encode())


async def _has_files(kube: Kube, job: Object) -> bool:
    """Whether the job's server has run. Otherwise there may be no volume, or no image with which to read it."""
    status = job["status"]
    if job_state(job) == reasons.COMPLETE or status.get("history") or (status.get("round") or {}).get("number"):
        return True
    # A server that has reported its initial model may have trained on while the operator could not reach it.
    if find(status["conditions"], reasons.FAILED)["reason"] in NEVER_STARTED and not status.get("model"):
        return False
    return await find_volume(kube, job) is not None


async def find_volume(kube: Kube, job: Object) -> volumes.ModelVolume | None:
    """Returns this job's volume, and never that of an earlier job with the same name."""
    found = await volumes.find(kube, job["metadata"]["namespace"], job["metadata"]["name"])
    return next((volume for volume in found if volume.uid == names.job_uid(job)), None)


async def _await_volume(kube: Kube, job: Object, reader: volume_reader.SharedReader) -> volumes.ModelVolume:
    """Returns an ended job's volume once its server has stopped. The reading pod starts in the meantime."""
    if volume := await find_volume(kube, job):
        await volume_reader.start_early(kube, await volumes.claim(kube, replace(volume, reader=reader), volume.image))
    meta = job["metadata"]
    return replace(await readable(kube, meta["namespace"], meta["name"], names.job_uid(job)), reader=reader)


async def _download_volume(
    kube: Kube, volume: volumes.ModelVolume, job: Object | None, run: RunDirectory
) -> RunOutputs:
    """Copies the log and the results into the directory. ``job`` is None if it was deleted."""
    log = await volumes.read_files(kube, volume, volume.image, *kept_log.parts(f"job/{kept_log.SERVER}"))
    files.replace(run.server_log, log)
    if job is None:
        _store_rows(run, await job_report.read_silos(kube, volume, None, volume.image))
    if not load(run.job).spec.app.program:
        return await _download_training(kube, volume, job, run)
    if job_results.has_results(volume):
        job_results.save(await job_results.read(kube, volume, volume.image), run.path)
    write_report(run)
    return RunOutputs(model=False, best="")


async def _download_training(
    kube: Kube, volume: volumes.ModelVolume, job: Object | None, run: RunDirectory
) -> RunOutputs:
    image = volume.image
    spec = load(run.job).spec
    copies = {job_report.HISTORY: run.history}
    if spec.evaluation.initial or spec.continue_from:
        copies[job_report.INITIAL] = run.initial_evaluation
    if spec.prepare:
        copies[f"job/{KEPT}"] = run.server_state / KEPT
    for path, copy in copies.items():
        content = await volumes.read_files(kube, volume, image, path)
        if content:
            files.replace(copy, content)
    report = await job_report.read_report(kube, volume, job, image, read_energy(run.energy))
    # A job may fail before its first round, or only evaluate the initial model.
    has_model = bool(volume.round) or any(record.committed and record.round for record in report.records)
    if has_model:
        await volumes.fetch(kube, volume, run.model, image, best=False)
    if volume.best or volume.has_other_best_model:
        await volumes.fetch(kube, volume, run.best, image, best=True)
    run.report.write_text(render(report), "utf-8")
    return RunOutputs(has_model, as_best(volume.best))
