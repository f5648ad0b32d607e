"""Makes the report of a job that ran in a cluster, from the history on its model volume."""

import json
from dataclasses import replace

import click

from umbel.common.contracts import job_states
from umbel.common.contracts.final_results import RESULTS_FILE, parse_results
from umbel.core.round_record import INITIAL_FILE
from umbel.job import FederatedJob, resolve
from umbel.manifest.preparation import KEPT
from umbel.manifest.read import parse_from_hub
from umbel.provenance.origin import FILE as ORIGIN
from umbel.provenance.record import build_record, parse_history
from umbel.report import records
from umbel.report.energy.settings import Energy
from umbel.report.page import Report
from umbel.report.scaling import scaling_of
from umbel.runner.reporting import settings
from umbel.status import silos as silo_rows
from umbel.status.silos import SiloRow
from umbel.status.warnings import RESUMED
from umbel_operator.api import names
from umbel_operator.api.stored_status import read_status, state_condition, state_of, training_warnings
from umbel_operator.cli.results.volumes import ModelVolume, origin_of, read_files
from umbel_operator.kube import CONFIG_MAP, Kube, Object

HISTORY = "job/history.jsonl"  # below the root of the volume
INITIAL = f"job/{INITIAL_FILE}"
RESULTS = f"job/{RESULTS_FILE}"


async def read_report(kube: Kube, volume: ModelVolume, live: Object | None, image: str, energy: Energy) -> Report:
    """Builds a job's report from the files on its model volume.

    Args:
        live: The FederatedJob, or None if it was deleted. Then only the model's record has the job's settings.
    """
    outcome, reason = _outcome(volume, live)
    text = (await read_files(kube, volume, image, HISTORY)).decode(errors="replace")
    results = parse_results(await read_files(kube, volume, image, RESULTS))
    rounds = records.parse_all(_intact(text, volume), f"{volume.name}: {HISTORY}", results)
    job = await _manifest(kube, volume) if live else None
    last = max((record.round for record in rounds if record.committed), default=0)
    total = job.spec.round_cap if job else volume.total or last
    silos = await read_silos(kube, volume, live, image)
    prepared = await read_files(kube, volume, image, f"job/{KEPT}") if job and job.spec.prepare else b""
    scaling = scaling_of(job, prepared.decode())
    shown = dict(settings(job)) if job else {}
    if shown and silos:  # the server's manifest lacks those that it has never admitted
        shown["silos"] = str(len(silos))
    warnings = list(training_warnings(read_status(live or {})).values())
    report = Report(
        job=volume.job,
        outcome=outcome,
        reason=reason,
        total=total,
        settings=shown,
        records=rounds,
        energy=energy,
        silos=silos,
        scaling=scaling,
        warnings=warnings,
    )
    if job is None or job.spec.evaluation.initial or job.spec.continue_from:  # each reading takes a pod
        lines = (await read_files(kube, volume, image, INITIAL)).decode(errors="replace")
        initial = records.parse_all(lines, f"{volume.name}: {INITIAL}", results)
        report = replace(report, initial=next(iter(initial), None))
    if not last:
        return report
    origin = origin_of(volume, await read_files(kube, volume, image, f"job/{ORIGIN}"))
    final = volume.round or last
    history = parse_history(text.splitlines(), final, results)
    record = build_record(origin, history, final, origin.tensors) if origin else None
    return replace(report, has_model=True, model_record=record)


async def read_silos(kube: Kube, volume: ModelVolume, live: Object | None, image: str) -> list[SiloRow]:
    """Returns the silos' rows from the job's status, or from the model volume if the job was deleted.

    The status is preferred because it knows more than the server did, such as a pending approval.
    """
    if live is not None:
        return read_status(live).silos.as_rows()
    return silo_rows.from_text(await read_files(kube, volume, image, f"job/{silo_rows.FILE}"))


def _intact(history: str, volume: ModelVolume) -> str:
    """Returns the lines that are intact. Damaged ones are skipped with a notice, because a file on the volume is hard
    to repair. The last line may be incomplete because the server is still writing it."""
    lines = history.splitlines()
    damaged = [number for number, line in enumerate(lines, 1) if not records.parse_all(line, HISTORY)]
    reported_lines = [str(number) for number in damaged if number < len(lines)]
    if reported_lines:
        click.echo(
            f"{volume.name}: the report omits the corrupt lines of {HISTORY}: {', '.join(reported_lines)}", err=True
        )
    return "\n".join(line for number, line in enumerate(lines, 1) if number not in damaged)


def _outcome(volume: ModelVolume, live: Object | None) -> tuple[str, str]:
    if live is None and volume.failure:
        return job_states.FAILED, volume.failure["reason"]
    if live is None:
        return (job_states.COMPLETE if volume.has_final_model else ""), ""
    status = read_status(live)
    outcome = state_of(status)
    if outcome not in job_states.ENDED:
        return "", ""
    ending = state_condition(status)
    has_detail = outcome == job_states.FAILED or any(code != RESUMED.code for code in status.end_warnings)
    return outcome, (ending.message or ending.reason) if has_detail else ""


async def _manifest(kube: Kube, volume: ModelVolume) -> FederatedJob | None:
    """Returns the job as its server read it, with the silos that took part."""
    config_map = await kube.get(CONFIG_MAP, names.server(volume.job), volume.namespace)
    return resolve(parse_from_hub(json.loads(config_map["data"]["job.json"]))) if config_map else None
