"""What a whole trial leaves in the silo, for the administrator's commands: its metrics, and whether they fit a job."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

import click

from umbel.client.reporting.own_metrics import OwnEvaluation
from umbel.common.contracts.gain_baselines import (
    DATA,
    describe_code,
    describe_training,
    list_differences,
    name_initial_model,
)
from umbel.common.contracts.trial_messages import TrialFacts
from umbel.errors import CliError
from umbel.job import FederatedJob, resolve
from umbel.manifest.merging import ROLE_KEY
from umbel_operator import kube
from umbel_operator.agent.audit import chain, entries
from umbel_operator.agent.decisions import terms as job_terms
from umbel_operator.agent.privacy.comparison import describe_comparison
from umbel_operator.agent.storage import shared_trials
from umbel_operator.agent.storage.silo_storage import SiloStorage
from umbel_operator.agent.storage.trial_results import TrainedAlone
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.agent.values.request import ApprovalRequest, client_of
from umbel_operator.cli.agent.agent_audit import printable
from umbel_operator.cli.agent.agent_state import AgentState
from umbel_operator.cli.agent.stored_approvals import now

MetricsByRound = Mapping[int, Mapping[str, float]]


def keep_metrics(
    state: AgentState, client: FederatedClient, job: FederatedJob, metrics: MetricsByRound, facts: TrialFacts | None
) -> None:
    result = TrainedAlone(
        time=now(),
        namespace=client.job.namespace,
        dataset=client.dataset,
        image=client.image,
        client=client.client,
        metrics=metrics,
        setup=_describe_setup(client, job, facts) if facts else None,
        examples=facts.last.examples if facts else 0,
    )
    state.run(lambda storage: storage.trial_result(client.job.name).write(result))


def _describe_setup(client: FederatedClient, job: FederatedJob, facts: TrialFacts) -> dict[str, str]:
    spec = resolve(job).spec
    training = describe_training(
        {key: value for key, value in spec.settings().of(client.silo).items() if key != ROLE_KEY},
        spec.seed,
        spec.rounds.total,
        name_initial_model(spec.model.initial.uri),
    )
    return {**training, **describe_code(client.image, client.client), DATA: facts.last.data}


def share_trial(state: AgentState, client: FederatedClient, job: FederatedJob, facts: TrialFacts | None) -> None:
    """Stores a trial's metrics, so that a later job can be compared with them.

    Raises:
        CliError: If no job could be compared with this trial.
    """
    if facts is None:
        raise CliError("--share: cannot share the trial, because it has not reported its data and settings; repeat it")
    spec = resolve(job).spec
    metrics = {
        metric.name: facts.last.metrics[metric.name] for metric in spec.metrics if metric.name in facts.last.metrics
    }
    if not metrics:
        raise CliError(
            "--share: cannot share the trial, because the trained model has no metrics; the job must evaluate the model"
        )
    if not facts.last.data:
        why = printable(facts.no_digest_because)
        raise CliError(
            f"--share: cannot share the trial, because {why}; only a data digest shows that a job has the same rows"
        )
    # The job's code can print any facts, and must not fill the store of the ledgers with them.
    withheld = [name for name in metrics if name in facts.last.withheld]
    facts = replace(facts, last=replace(facts.last, data=facts.last.data[:128], metrics=metrics, withheld=withheld))
    trial = shared_trials.SharedTrial(
        job=client.job.name,
        time=now(),
        setup=_describe_setup(client, job, facts),
        min_examples=spec.privacy.min_examples,
        last=facts.last,
        extremes=facts.extremes and facts.extremes.keep_only(metrics),
    )
    state.run(lambda storage: shared_trials.update_shared(storage.privacy, lambda earlier: [trial, *earlier]))


def unshare_trials(state: AgentState, job: str) -> None:
    """Removes the shared trials of ``job``.

    Raises:
        CliError: If the job has no shared trials.
    """

    def remove_own(trials: list[shared_trials.SharedTrial]) -> list[shared_trials.SharedTrial]:
        if all(trial.job != job for trial in trials):
            others = ", ".join(sorted({trial.job for trial in trials})) or "none"
            raise CliError(f"--unshare: this silo shares no trial of {job}; the jobs with shared trials are: {others}")
        return [trial for trial in trials if trial.job != job]

    state.run(lambda storage: shared_trials.update_shared(storage.privacy, remove_own))


def comparison_lines(request: ApprovalRequest, state: AgentState) -> list[str]:
    """Says what spec.results.compareWith sends, and whether this silo has a shared trial that fits."""
    try:
        terms = job_terms.read(request.terms)
    except ValueError:
        return []
    sent = describe_comparison(terms, state.site.silo)
    if not shared_trials.wants_trial(terms, state.site.silo):
        return [sent] if sent else []
    try:
        trials = state.run(lambda storage: shared_trials.read_shared(storage.privacy))
    except CliError as error:  # a role may allow approvals, and no Secrets
        return [sent, f"Cannot check whether this silo has a matching shared trial: {error}"]
    return [sent, shared_trials.describe_fit(trials, client_of(request, state.site.silo), terms)]


def read_alone_metrics(state: AgentState, job: str, uid: str, evaluations: Sequence[OwnEvaluation]) -> MetricsByRound:
    """Returns the metrics of the last whole trial under the job's name, without the rounds that it does not fit. Says
    which trial that is, and what differs."""

    async def read(storage: SiloStorage) -> tuple[TrainedAlone | None, list[chain.Entry]]:
        try:
            result = await storage.trial_result(job).read()
            return result, chain.read(await storage.record.parts()).entries if result else []
        except kube.ApiError as error:
            if error.status != 403:  # the job's own metrics need no right to read Secrets
                raise
            return None, []

    trial, recorded = state.run(read)
    if trial is None:
        return {}
    allowed = (entry for entry in reversed(recorded) if entry["audit"] == entries.ALLOWED)
    approval = next((entry for entry in allowed if entry["job"] == job and entry["uid"].startswith(uid)), {})
    # The data may have changed with a restart, so each round is judged by itself.
    differences = {own.round: _list_differences(trial, approval, own) for own in evaluations}
    misfits = {number for number, parts in differences.items() if parts}
    title = f"the trial of {trial.time}"
    if misfits:
        parts = ", ".join(dict.fromkeys(part for parts in differences.values() for part in parts))
        where = "" if len(misfits) == len(evaluations) else f" of {len(misfits)} of the {len(evaluations)} rounds"
        click.echo(
            f"{title} is excluded{where}, since it differs in {parts}; repeat `umbel agent try --train`", err=True
        )
    if not misfits or len(misfits) < len(evaluations):
        click.echo(f"alone: {title}{_explain_unchecked(trial, approval, evaluations)}", err=True)
    return {number: metrics for number, metrics in trial.metrics.items() if number not in misfits}


def _list_differences(trial: TrainedAlone, approval: chain.Entry, own: OwnEvaluation) -> list[str]:
    has_digests = bool(trial.setup and trial.setup.get(DATA) and own.setup.get(DATA))
    differences = ["the dataset"] if not has_digests and approval.get("dataset", trial.dataset) != trial.dataset else []
    if trial.setup is not None:
        differences += _list_code_differences(trial, approval) + list_differences(trial.setup, own.setup)
        if trial.examples != own.examples:
            differences.append(f"the held-out examples ({trial.examples}, and the job has {own.examples})")
    return differences


def _list_code_differences(trial: TrainedAlone, approval: chain.Entry) -> list[str]:
    """Lists how the trial's code differs from the job's code.

    A silo that runs its own copy of the code may have tried a manifest without an image.
    """
    job = describe_code(trial.image and approval.get("image", trial.image), approval.get("client", trial.client))
    return list_differences(describe_code(trial.image, trial.client), job)


def _explain_unchecked(trial: TrainedAlone, approval: chain.Entry, evaluations: Sequence[OwnEvaluation]) -> str:
    """Returns the end of a sentence if nobody can tell whether the trial has had the job's rows and settings."""
    if trial.setup is None:
        known = "".join(f", and differs in {part}" for part in _list_code_differences(trial, approval))
        return f", unchecked: it is of Umbel 0.6 or older, may have had other rows or settings{known}"
    if not all(own.setup for own in evaluations):
        return ", unchecked: the job's client has not noted its data and settings"
    return "" if trial.setup.get(DATA) else ", unchecked: it has no data digest, and may have had other rows"
