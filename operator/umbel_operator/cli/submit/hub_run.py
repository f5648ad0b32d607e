"""Copies what an ended job has left on its volume into the directory of a run, which then reads like a local one."""

import asyncio
import json
import time
from collections.abc import Awaitable
from dataclasses import replace
from pathlib import Path

import yaml

from umbel.common import files, kept_log
from umbel.common.contracts.failure_report import bounded
from umbel.job import load
from umbel.manifest.checks.risks import CONDITION as SETTINGS_AT_RISK
from umbel.manifest.preparation import KEPT
from umbel.manifest.yaml_io import Dumper
from umbel.provenance import origin as origin_file
from umbel.report.energy.settings import read as read_energy
from umbel.report.page import render
from umbel.report.units import as_best
from umbel.rounds.reasons import PROGRAM_COMPLETE
from umbel.runner.directory import RunDirectory
from umbel.runner.local import RunOutputs
from umbel.runner.reporting import write_report
from umbel.status import job_reasons as reasons
from umbel.status import silos as silo_rows
from umbel.status.job_reasons import look_up_failure
from umbel.status.warnings import CodedWarning
from umbel.submitting import HubPlace
from umbel_operator.api import names
from umbel_operator.api.conditions import MESSAGE_CHARACTERS
from umbel_operator.api.stored_status import read_status, state_condition, state_of
from umbel_operator.cli.results import job_report, job_results, job_screen, volumes
from umbel_operator.cli.results.model import RELEASE_SECONDS, readable
from umbel_operator.hub.planning.deleted_job import find_output_error
from umbel_operator.hub.planning.job_stage import defaults_of
from umbel_operator.kube import CONFIG_MAP, Kube, Object, volume_reader

WARNINGS_ARE_GONE = "the job was deleted before its results were fetched, so its warnings are unknown"
LOG = kept_log.parts(f"job/{kept_log.SERVER}")
ORIGIN = f"job/{origin_file.FILE}"
PREPARATION = f"job/{KEPT}"
METRICS = (job_report.HISTORY, job_report.INITIAL, job_report.RESULTS)
SMALL_FILES = (*LOG, ORIGIN, PREPARATION, *METRICS, f"job/{silo_rows.FILE}")
ORIGIN_POLL_SECONDS = 0.5


def tie_to_job(run: RunDirectory, job: Object, kube: Kube, kubeconfig: Path | None) -> None:
    """Notes in the directory whose results it is for, and how that job is found again."""
    run.facts.uid = names.job_uid(job)
    run.facts.defaults = defaults_of(job)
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


async def download_results(
    kube: Kube, job: Object, run: RunDirectory, reader: volume_reader.SharedReader
) -> RunOutputs:
    """Fills the directory for a job that has ended. May be repeated. Raises CliError, ApiError or OSError.

    Args:
        reader: May have started its pod already. The pod is deleted afterwards.
    """
    files.replace(run.job, dump_manifest(await _with_selected_silos(kube, job)))  # it may have been edited
    _note_ending(run, job)
    if await _has_files(kube, job):
        async with reader:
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
    run.facts.set_warnings([CodedWarning("WarningsUnknown", WARNINGS_ARE_GONE)])
    run.facts.output_error = bounded(volume.output_error, MESSAGE_CHARACTERS)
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
    status = read_status(job)
    facts = run.facts
    facts.outcome = state_of(status)
    ending = state_condition(status)
    has_detail = facts.outcome == reasons.FAILED or ending.reason == PROGRAM_COMPLETE
    facts.reason = bounded(
        ": ".join(filter(None, (ending.reason, ending.message if has_detail else ""))), MESSAGE_CHARACTERS
    )
    rows = status.silos.as_rows()
    _store_rows(run, rows)
    # The warnings say what has happened, and not what might have. Those about silos follow from the rows.
    of_risks = status.condition(SETTINGS_AT_RISK).reason
    facts.output_error = bounded(find_output_error(job), MESSAGE_CHARACTERS)
    left_out = {*silo_rows.warnings(rows), facts.output_error}
    found = job_screen.find_warnings(job)
    facts.set_warnings(warning for warning in found if warning.code != of_risks and warning.text not in left_out)
    facts.note_end_warnings(ending.message, status.end_warnings)


def _store_rows(run: RunDirectory, rows: list[silo_rows.SiloRow]) -> None:
    run.server_state.mkdir(parents=True, exist_ok=True)
    files.replace(run.server_state / silo_rows.FILE, silo_rows.as_text(rows).encode())


async def _has_files(kube: Kube, job: Object) -> bool:
    """Whether the job's server has run. Otherwise there may be no volume, or no image with which to read it."""
    status = read_status(job)
    if state_of(status) == reasons.COMPLETE or status.history or status.round.number:
        return True
    # A server that has reported its initial model may have trained on while the operator could not reach it.
    if look_up_failure(state_condition(status).reason).may_precede_server and status.model is None:
        return False
    return await find_volume(kube, job) is not None


async def find_volume(kube: Kube, job: Object) -> volumes.ModelVolume | None:
    """Returns this job's volume, and never that of an earlier job with the same name."""
    found = await volumes.find(kube, job["metadata"]["namespace"], job["metadata"]["name"])
    return next((volume for volume in found if volume.uid == names.job_uid(job)), None)


async def _await_volume(kube: Kube, job: Object, reader: volume_reader.SharedReader) -> volumes.ModelVolume:
    """Returns an ended job's volume once it can be read.

    That is at once if a reading pod runs and the volume has the digest of the final result, which the server reports
    only after it has written that result. Otherwise this waits for the server's exit: the server of a job that the
    operator has failed may still be writing.
    """
    if found := await find_volume(kube, job):
        volume = replace(found, reader=reader)
        has_pod = await volume_reader.start_early(kube, await volumes.claim(kube, volume, volume.image))
        if has_pod and volume.digest:
            return volume
    meta = job["metadata"]
    return replace(await readable(kube, meta["namespace"], meta["name"], names.job_uid(job)), reader=reader)


async def _download_volume(
    kube: Kube, volume: volumes.ModelVolume, job: Object | None, run: RunDirectory
) -> RunOutputs:
    """Copies the log and the results into the directory. ``job`` is None if it was deleted."""
    if not load(run.job).spec.app.program:
        return await _download_training(kube, volume, job, run)
    if job_results.has_results(volume):
        _, results = await _with_small_files(kube, volume, job, run, job_results.read(kube, volume, volume.image))
        job_results.save(results, run.path)
    else:
        await _read_small_files(kube, volume, job, run)
    write_report(run)
    return RunOutputs(model=False, best="")


async def _with_small_files[T](
    kube: Kube, volume: volumes.ModelVolume, job: Object | None, run: RunDirectory, copying: Awaitable[T]
) -> tuple[volumes.ModelVolume, T]:
    """Runs `_read_small_files` and ``copying`` concurrently. Both finish, so a failed copy still leaves the log."""
    read, copied = await asyncio.gather(_read_small_files(kube, volume, job, run), copying, return_exceptions=True)
    if isinstance(read, BaseException):
        raise read
    if isinstance(copied, BaseException):
        raise copied
    return read, copied


async def _read_small_files(
    kube: Kube, volume: volumes.ModelVolume, job: Object | None, run: RunDirectory
) -> volumes.ModelVolume:
    """Returns the volume with `SMALL_FILES`, and stores the log and the silos' rows in the directory."""
    volume = await volumes.with_files(kube, volume, *SMALL_FILES)
    files.replace(run.server_log, await volumes.read_files(kube, volume, volume.image, *LOG))
    if job is None:
        _store_rows(run, await job_report.read_silos(kube, volume, None, volume.image))
    return volume


async def _download_training(
    kube: Kube, volume: volumes.ModelVolume, job: Object | None, run: RunDirectory
) -> RunOutputs:
    has_best = bool(volume.best) or volume.has_other_best_model
    copying = _copy_models(kube, volume, run, last=bool(volume.round), best=has_best)
    volume, rounds = await _with_small_files(kube, volume, job, run, copying)
    volume = await _await_final_origin(kube, volume, job, run)
    copies = {path: run.server_state / path.removeprefix("job/") for path in METRICS}
    if load(run.job).spec.prepare:
        copies[PREPARATION] = run.server_state / KEPT
    for path, copy in copies.items():
        if volume.files[path]:
            files.replace(copy, volume.files[path])
    report = await job_report.read_report(kube, volume, job, volume.image, read_energy(run.energy))
    # Without a recorded round, only the history tells whether the job has trained a model.
    if run.model not in rounds and any(record.committed and record.round for record in report.records):
        rounds |= await _copy_models(kube, volume, run, last=True, best=False)
    texts = [volume.files[path].decode(errors="replace") for path in (ORIGIN, job_report.HISTORY, job_report.RESULTS)]
    for model, number in rounds.items():
        volumes.write_record(volume, model, number, *texts)
    run.report.write_text(render(report), "utf-8")
    return RunOutputs(run.model in rounds, as_best(volume.best))


async def _copy_models(
    kube: Kube, volume: volumes.ModelVolume, run: RunDirectory, *, last: bool, best: bool
) -> dict[Path, int]:
    """Copies the selected models without their records, and returns the round of each file."""
    rounds = {}
    if last:
        rounds[run.model] = (await volumes.copy_model(kube, volume, run.model, volume.image, best=False))["round"]
    if best:
        rounds[run.best] = (await volumes.copy_model(kube, volume, run.best, volume.image, best=True))["round"]
    return rounds


async def _await_final_origin(
    kube: Kube, volume: volumes.ModelVolume, job: Object | None, run: RunDirectory
) -> volumes.ModelVolume:
    """Reads the small files again until the server has completed the origin, or has stopped.

    The origin is the one result that a server writes after it has reported Complete: it describes the final model's
    tensors, which takes a while for a large model.
    """
    end = time.monotonic() + RELEASE_SECONDS
    may_change = bool(volume.digest)
    while may_change and not _has_final_origin(volume):
        server = (await volumes.claim(kube, volume, volume.image)).user
        may_change = server is not None and volume_reader.mounts(server, volume.name) and time.monotonic() < end
        if may_change:
            await asyncio.sleep(ORIGIN_POLL_SECONDS)
        volume = await _read_small_files(kube, volume, job, run)
    return volume


def _has_final_origin(volume: volumes.ModelVolume) -> bool:
    origin = origin_file.parse_origin(volume.files[ORIGIN])
    return origin is None or bool(origin.outcome and origin.tensors)  # an older server writes none
