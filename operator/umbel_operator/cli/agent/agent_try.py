"""``umbel agent try``: runs this silo's part of a job alone, on its own data."""

import asyncio
import contextlib
import os
import re
import secrets
import signal
import sys
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import click
from pydantic import TypeAdapter

from umbel.cli.options import OUT
from umbel.common.contracts import analysis_trial_result, exit_codes, trial_messages
from umbel.common.contracts.failure_report import BY_SIGKILL
from umbel.common.contracts.trial_messages import TrialFacts, TrialRequest
from umbel.errors import CliError
from umbel.job import FederatedJob, load
from umbel.status import reasons
from umbel.status.decoder import reports_sigkill
from umbel_operator.agent.audit import entries
from umbel_operator.agent.backends import selection
from umbel_operator.agent.backends.container import engine, spec
from umbel_operator.agent.backends.slurm.scheduler.base import BatchError
from umbel_operator.agent.decisions.allocation import NODES, TASKS, allocation, pod_resources
from umbel_operator.agent.decisions.policy import TO_BE_ASKED, decide
from umbel_operator.agent.maintenance.containers import dataset_fault
from umbel_operator.agent.maintenance.workloads import Workloads
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.trials.trial import Trial
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.agent.values.request import client_of
from umbel_operator.cli.agent import analysis_trial
from umbel_operator.cli.agent.agent_audit import user_name
from umbel_operator.cli.agent.agent_state import AgentState, silo_options
from umbel_operator.cli.agent.kept_trials import keep_metrics, share_trial, unshare_trials
from umbel_operator.cli.agent.manifest_request import allowing_any_image, as_if_selected, for_manifest, request_in

RESULT = trial_messages.RESULT.encode()
FACTS = trial_messages.FACTS.encode()
ANALYSIS = analysis_trial_result.PREFIX.encode()
LINE = re.compile(rb"[^\r\n]*[\r\n]")  # a progress bar ends its lines with a carriage return


@click.command("try")
@click.argument("manifest", type=click.Path(path_type=Path))
@click.option("--train", is_flag=True, help="Do the whole training, and keep its metrics and its model.")
@click.option(
    "--share", is_flag=True, help="With --train: let jobs with results.compareWith use its last and its best metrics."
)
@click.option("--unshare", is_flag=True, help="Only withdraw the shared trials of this job, and run nothing.")
@click.option(
    "--image", metavar="IMAGE", help="For an analysis whose manifest names no image: the hub's analysisImage."
)
@click.option(*OUT, type=click.Path(path_type=Path), help="The report of an analysis. Default: NAME-alone.html.")
@click.option("--yes", is_flag=True, help="Do not ask before a trial that is not confined.")
@silo_options
def try_command(
    manifest: Path,
    train: bool,
    share: bool,
    unshare: bool,
    image: str | None,
    out: Path | None,
    yes: bool,
    **where: Any,
) -> int:
    """Test a job on this silo's data, without the hub.

    Runs a few training steps and an evaluation of the job in MANIFEST, and shows the code's output. For an analysis, it
    runs all steps, and writes a report on this silo's rows and on the sums that the job would send.

    The trial runs where the job's client would run, and needs no approval, but the site file has to allow the job.
    Umbel sends nothing and spends no privacy budget. A pod or a container has no network access.
    """
    if unshare and (train or share):
        raise click.UsageError("--unshare cannot be combined with --train or --share")
    if share and not train:
        raise click.UsageError("--share requires --train")
    state = AgentState.of(**where)
    if unshare:
        unshare_trials(state, load(manifest).metadata.name)
        click.echo(
            "withdrawn; a client that is running keeps the values until it is stopped, for example by `umbel agent "
            "deny`"
        )
        return exit_codes.DONE
    site = state.site
    job = analysis_trial.with_image(as_if_selected(load(manifest), site), image)
    report = analysis_trial.choose_report_path(job, out, train=train)
    client = _allowed_client(manifest, job, site)
    _check_place(state, client)
    if share:
        _check_sharing(client, job)
    if not yes and (site.slurm is not None or site.local_code):
        _confirm_unconfined(site)
    if allocation(client, site.pods).tasks > 1:
        _tell("the job has several ranks here; the trial has one, with the resources of one")
    output = TrialOutput()
    request = _make_request(job, site, client.dataset, train=train, share=share)
    trial = Trial(_with_one_task(client), site, request, output.show, _tell)
    try:
        code = state.act(lambda workloads: _run(trial, workloads, output, share=share))
    except asyncio.CancelledError:
        return exit_codes.INTERRUPTED
    except (engine.EngineError, BatchError) as error:
        raise CliError(str(error)) from None
    finally:
        output.end()
    if report and output.analysis:
        return analysis_trial.present_analysis(output.analysis, job, client.dataset, report)
    if code or output.metrics is None:
        return _explain_failure(code, output, trial, job)
    if train:
        _keep_results(state, client, job, output, share=share)
    else:
        click.echo(f"passed: the job's code runs on {client.dataset}")
    return exit_codes.DONE


class TrialOutput:
    """Prints the output of a trial's process. The lines with its result and its facts are parsed, and not printed."""

    def __init__(self) -> None:
        self.metrics: dict[int, dict[str, float]] | None = None
        self.facts: TrialFacts | None = None
        self.analysis = b""
        self.is_model_kept = False
        self.has_killed_child = False
        self._unfinished = b""

    def show(self, block: bytes) -> None:
        received = self._unfinished + block
        end = max(received.rfind(b"\n"), received.rfind(b"\r")) + 1
        self._unfinished = received[end:]
        for line in LINE.findall(received[:end]):
            text, _, analysis = line.partition(ANALYSIS)
            self.analysis = analysis or self.analysis
            text, is_result, result = text.partition(RESULT)
            text, has_facts, facts = text.partition(FACTS)
            self.has_killed_child |= BY_SIGKILL.encode() in line  # a script runs in a child of the trial's process
            self.has_killed_child |= reports_sigkill(line)  # compat(0.11)
            click.echo(text.decode(errors="replace"), nl=bool((is_result or has_facts) and text))
            if has_facts:
                with contextlib.suppress(ValueError):  # the job's code can print anything
                    self.facts = TypeAdapter(TrialFacts).validate_json(facts)
            if is_result:
                self._read_metrics(result)

    @property
    def has_model(self) -> bool:
        return self.facts is not None and self.facts.has_model

    def end(self) -> None:
        if self._unfinished:
            self.show(b"\n")

    def _read_metrics(self, result: bytes) -> None:
        try:
            self.metrics = trial_messages.read_result(result.decode())
        except ValueError:
            self.metrics = None


def _allowed_client(manifest: Path, job: FederatedJob, site: SiteFile) -> FederatedClient:
    """Returns what a hub would ask of this silo, under a name of its own. Raises CliError or JobError."""
    if (job.spec.analysis is not None or job.spec.app.program) and not analysis_trial.is_analysis(job):
        remedy = "`umbel table` shows how your table is read, and the job's author can use `umbel simulate`"
        raise CliError(f"{manifest}: the job has a custom program, which cannot be tried in a single silo; {remedy}")
    if job.spec.continue_from:
        remedy = "ask the job's author for the manifest of the first job"
        raise CliError(f"{manifest}: spec.continueFrom: a trial cannot read another job's state; {remedy}")
    request = request_in(manifest, job, site)
    if not request.image and not site.local_code:
        remedy = analysis_trial.NO_IMAGE if job.spec.analysis else "the job's author must run `umbel build` first"
        raise CliError(f"{manifest}: spec.app.image is missing; {remedy}")
    client = client_of(request, site.silo)
    decision = decide(client, for_manifest(site if request.image else allowing_any_image(site), job), {})
    if decision.reason not in TO_BE_ASKED:
        remedy = "change the site file, or ask the job's author for another manifest"
        if decision.reason == reasons.UNKNOWN_DATASET:
            remedy = f"it has {', '.join(site.datasets) or 'none'}; {remedy}"
        raise CliError(f"{manifest}: {decision.message} ({decision.detail}); {remedy}")
    return replace(client, name=f"trial-{time.time_ns() // 1000:x}-{secrets.token_hex(2)}")


def _make_request(job: FederatedJob, site: SiteFile, dataset: str, *, train: bool, share: bool) -> TrialRequest:
    return TrialRequest(
        job.model_dump(mode="json", by_alias=True, exclude_unset=True),
        site.silo,
        train,
        keeps=train,
        needs_digest=share,
        table=analysis_trial.table_settings(job, site.datasets[dataset].table),
    )


def _check_place(state: AgentState, client: FederatedClient) -> None:
    """Runs the checks of this machine that are possible before the trial waits for its turn.

    Raises:
        CliError: If the state directory belongs to another user, or the backend cannot run the trial.
    """
    site = state.site
    folder = state.folder.expanduser()
    if (site.process or site.slurm) and folder.exists() and folder.stat().st_uid != os.geteuid():
        raise CliError(f"{folder}: belongs to another user; run the trial as the agent's user")
    if site.process is not None:
        selection.check_program(site.process)
    if site.container is not None:
        try:
            fault = dataset_fault(site.datasets[client.dataset], engine.ask_abilities(site.container.program))
        except engine.EngineError as error:
            raise CliError(str(error)) from None
        if fault:
            raise CliError(f"datasets.{client.dataset}: {fault}")


def _confirm_unconfined(site: SiteFile) -> None:
    reads = " It can read all files that you can." if site.local_code else ""
    _tell(f"This trial is not confined: the job's code gets the data, and can connect anywhere.{reads}")
    if not sys.stdin.isatty():
        raise CliError("cannot ask for confirmation without a terminal; use --yes to run it anyway")
    click.confirm("Run it?", abort=True, err=True)


def _with_one_task(client: FederatedClient) -> FederatedClient:
    requests = {
        name: amount for name, amount in client.resources.get("requests", {}).items() if name not in (TASKS, NODES)
    }
    limits = {**client.resources.get("limits", {}), TASKS: "1", NODES: "1"}
    return replace(client, resources={"requests": requests, "limits": limits})


async def _run(trial: Trial, workloads: Workloads, output: TrialOutput, *, share: bool) -> int:
    """Notes the trial in the audit record, and runs it. TERM and a closed terminal end it as Ctrl-C does."""
    site = trial.site
    task = asyncio.current_task()
    assert task is not None
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:
            asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    entry = entries.tried(trial.client, site, user_name(), whole=trial.request.train, shared=share)
    code, output.is_model_kept = await workloads.run_trial(trial, entry, lambda: output.has_model)
    return code


def _explain_failure(code: int, output: TrialOutput, trial: Trial, job: FederatedJob) -> int:
    """Returns the exit code."""
    site = trial.site
    if site.container is not None and code in (spec.NOT_PULLED, spec.NOT_STARTED):
        return exit_codes.MISCONFIGURED  # the runner has said why
    if code == 128 + signal.SIGKILL or output.has_killed_child:
        _tell(f"failed: the trial was killed, perhaps for lack of memory; {describe_memory_limit(trial.client, site)}")
        return exit_codes.FAILED
    _tell("failed: see the output above. It can contain your data, such as patients' rows; remove them before sharing")
    if job.spec.app.sample:
        _tell(f"the script also runs on the job's own {job.spec.app.sample}; an error there is the author's to correct")
    return exit_codes.FAILED


def describe_memory_limit(client: FederatedClient, site: SiteFile) -> str:
    """Names the limit, and who can raise it."""
    limit = pod_resources(client, site.pods)["limits"].get("memory")
    is_plain_process = site.process is not None and site.container is None
    if limit is None or is_plain_process:
        return "Umbel has set no limit"
    if any(amounts.get("memory") == limit for amounts in client.resources.values()):
        return f"its limit is {limit}, which the job's author can raise in spec.silos[].resources"
    field = "ceilings" if site.pods.ceilings.get("memory") == limit else "defaults"
    return f"its limit is {limit}, which you can raise in the site file's pods.{field}"


def _check_sharing(client: FederatedClient, job: FederatedJob) -> None:
    """Checks, before the training, that a job could be compared with the shared trial.

    Raises:
        CliError: If the job has no image or no evaluation, or if this silo is a test silo.
    """
    if not client.image:
        raise CliError(
            "--share: a trial only matches a job with the same image; ask for the manifest with spec.app.image"
        )
    if not job.spec.evaluation.every_rounds:
        raise CliError("--share: spec.evaluation.everyRounds is 0, so there would be no metrics; remove the option")
    if client.silo in job.spec.test_silos:
        raise CliError(
            "--share: this silo only evaluates in the job, and test silos are not compared; remove the option"
        )


def _keep_results(
    state: AgentState, client: FederatedClient, job: FederatedJob, output: TrialOutput, *, share: bool
) -> None:
    """Stores the metrics of a whole training, and says what is kept. Raises CliError."""
    name = client.job.name
    if output.is_model_kept:
        click.echo(f"`umbel agent model {name} --alone` copies its model")
    else:
        _tell("its model is not kept")
    if output.metrics:
        keep_metrics(state, client, job, output.metrics, output.facts)
        click.echo(f"trained alone; `umbel agent metrics {name}` shows this beside the job's model")
    else:
        click.echo("trained alone; the job has no evaluation, so there are no metrics to keep")
    if share:
        share_trial(state, client, job, output.facts)
        values = "its last metrics (Alone)"
        if output.facts and output.facts.extremes:
            values += ", or with each metric's best value in any round (BestAlone)"
        click.echo(f"shared: a job with spec.results.compareWith that fits this trial is compared with {values}")


def _tell(message: str) -> None:
    click.echo(message, err=True)
