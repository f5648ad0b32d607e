"""Decides whether a FederatedClient may run in this silo. Pure.

Only the site file and the silo's administrator decide. The hub is told a reason and nothing else.
"""

import contextlib
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from ipaddress import ip_address, ip_network

from umbel.common.contracts.script_command import ScriptCommand
from umbel.manifest.preparation import USUAL_APP
from umbel.manifest.thresholds import rules_on_sum, silo_minimum
from umbel.status import reasons
from umbel.status.categories import Category
from umbel_operator.agent.decisions import routes
from umbel_operator.agent.decisions import terms as job_terms
from umbel_operator.agent.decisions.allocation import (
    MAX_POD_TASKS,
    allocation,
    find_device_beyond_slurm,
    find_unlisted_device,
    over_in_all,
    over_in_pod,
)
from umbel_operator.agent.decisions.resources import over_ceiling
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.settings.site_datasets import ADD_LOCATION, SiteDataset
from umbel_operator.agent.values.answers import Answers, ChangeRequest, approval_state
from umbel_operator.agent.values.federatedclient import FederatedClient, JobReference
from umbel_operator.agent.values.request import request_of

# The reasons with which the site file allows a job, so that only the administrator's answer is left to decide.
TO_BE_ASKED = (reasons.POLICY_ALLOWS, *reasons.list_names(Category.APPROVAL), reasons.DENIED)
_REASON_BY_APPROVAL_STATE = {
    "Denied": reasons.DENIED,
    "Changed": reasons.APPROVAL_OUTDATED,
    "Waiting": reasons.APPROVAL_PENDING,
}


@dataclass(frozen=True, slots=True)
class Decision:
    """The verdict of the site's policy on one FederatedClient.

    Attributes:
        reason: A constant of `umbel.status.reasons`.
        detail: An explanation that stays in the silo.
        again: Seconds after which the decision may change. Ignored when two decisions are compared.
        pinned: See `_peers_pinned`.
        exact_reason: The kind of a denial, if it is not the plain one.
    """

    reason: str
    detail: str = ""
    again: float | None = field(default=None, compare=False)
    pinned: bool | None = None
    exact_reason: str = field(default="", kw_only=True)

    @property
    def allowed(self) -> bool:
        return self.reason == reasons.POLICY_ALLOWS

    @property
    def message(self) -> str:
        """The message for the hub."""
        return reasons.look_up(self.exact_reason or self.reason).message


def decide(client: FederatedClient, site: SiteFile, answers: Answers) -> Decision:
    """The site file has to allow the client by name. With approval Manual the silo's administrator has to approve it,
    too."""
    policy = site.policy
    job = client.job
    script = ScriptCommand.of(client.client)
    if client.silo != site.silo:
        return Decision(reasons.OTHER_SILO, f"{client.silo} is not {site.silo}")
    for reason, text, setting, patterns in (
        (reasons.NAMESPACE_NOT_ALLOWED, job.namespace, "namespaces", policy.namespaces),
        (reasons.JOB_NOT_ALLOWED, job.name, "jobs", policy.jobs),
        (reasons.IMAGE_NOT_ALLOWED, client.image, "images", policy.images),
    ):
        if not _matches(text, patterns):
            return Decision(reason, _none_of(text, patterns, setting))
    if not _allows_code(client, site):
        text, patterns = (script.filled().line, policy.scripts) if script else (client.client, policy.clients)
        return Decision(reasons.CLIENT_NOT_ALLOWED, _none_of(text, patterns, "scripts" if script else "clients"))
    if client.algorithm and not _matches(client.algorithm, policy.algorithms):  # in a request that was stored earlier
        return Decision(reasons.CLIENT_NOT_ALLOWED, f"{client.algorithm} is not in policy.algorithms")
    if policy.require_digest and not _IMAGE_DIGEST.search(client.image):
        return Decision(
            reasons.IMAGE_NOT_PINNED,
            f"{client.image} is not named by digest, so its content can change (policy.requireDigest)",
        )
    # Each check returns a refusal, or None. The later ones rely on a known dataset and on valid terms.
    for check in (
        _check_server,
        _check_dataset,
        _check_earlier_job,
        _check_resources,
        _check_deadline_and_minimums,
        _check_terms,
        _check_preparation,
        _check_analysis,
    ):
        refusal = check(client, site)
        if refusal is not None:
            return refusal
    return _decide_by_approval(client, site, answers)


_IMAGE_DIGEST = re.compile(r"@sha256:[0-9a-f]{64}$")


def _none_of(text: str, patterns: Iterable[str], setting: str) -> str:
    listed = ", ".join(patterns)
    return (
        f"{text} is none of {listed} (policy.{setting})" if listed else f"policy.{setting} is empty, and lacks {text}"
    )


def allows_image(site: SiteFile, image: str) -> bool:
    return _matches(image, site.policy.images)


def _allows_code(client: FederatedClient, site: SiteFile) -> bool:
    script = ScriptCommand.of(client.client)
    if script is None:
        return _matches(client.client, site.policy.clients)
    return any(_allows_script(script, pattern) for pattern in site.policy.scripts)


def _allows_script(script: ScriptCommand, pattern: str) -> bool:
    """A pattern is compared with the filled command. But ``{key}`` in it allows any value of that key of `config`."""
    # Such a key gets the same mark in the pattern and in the command. A mark needs no quotes in a command line.
    marks = {key: f"%{key}%" for key in script.values if f"{{{key}}}" in pattern}
    for key, mark in marks.items():
        pattern = pattern.replace(f"{{{key}}}", mark)
    return fnmatchcase(script._replace(values={**script.values, **marks}).filled().line, pattern)


def _check_server(client: FederatedClient, site: SiteFile) -> Decision | None:
    """Allows only the addresses of `policy.servers`. A host name is refused: its owner can point it anywhere."""
    allowed = site.policy.servers
    if not allowed or client.server is None:
        return None
    with contextlib.suppress(ValueError):
        address = routes.address(client.server)
        if address is not None:
            ranges = (rule.cidr for rule in allowed if not rule.ports or address.port in rule.ports)
            if any(ip_address(address.host) in ip_network(cidr, strict=False) for cidr in ranges):
                return None
    return Decision(reasons.SERVER_NOT_ALLOWED, f"{client.server.url} is not an IP address and port of policy.servers")


def _check_dataset(client: FederatedClient, site: SiteFile) -> Decision | None:
    dataset = site.datasets.get(client.dataset)
    if dataset is None:
        return Decision(reasons.UNKNOWN_DATASET, f"to offer it, add datasets.{client.dataset} to the site file")
    job = client.job
    given = {"namespaces": (job.namespace, dataset.namespaces), "jobs": (job.name, dataset.jobs)}
    lacking = [
        f"{name} to datasets.{client.dataset}.{setting}"
        for setting, (name, patterns) in given.items()
        if not _matches(name, patterns)
    ]
    if lacking:
        fault = f"{client.dataset} is not for {job.namespace}/{job.name}"
        return Decision(reasons.DATASET_NOT_ALLOWED, f"{fault}; to allow it, add {' and '.join(lacking)}")
    return None


def _may_use(job: JobReference, dataset: SiteDataset) -> bool:
    return _matches(job.namespace, dataset.namespaces) and _matches(job.name, dataset.jobs)


def _check_earlier_job(client: FederatedClient, site: SiteFile) -> Decision | None:
    """Checks whether the job may continue the earlier one, whose state may reveal any data that it could read."""
    earlier = client.continues
    if earlier is None:
        return None
    forbidden = [
        name
        for name, dataset in site.datasets.items()
        if _may_use(earlier, dataset) and not _may_use(client.job, dataset)
    ]
    return Decision(reasons.CONTINUING_NOT_ALLOWED, f"{earlier.name} may use {forbidden[0]}") if forbidden else None


def _check_resources(client: FederatedClient, site: SiteFile) -> Decision | None:
    try:
        exceeded = over_ceiling(client, site.pods.ceilings)
        if exceeded is None and site.slurm is not None:
            device = find_device_beyond_slurm(client, site.slurm)
            if device is not None and not client.predates("0.11"):
                return Decision(reasons.DEVICE_NOT_OFFERED, f"{device}; to offer it, set slurm.options.gres")
            exceeded = over_in_all(client, site.pods)
        requested = allocation(client, site.pods)
        in_pod = site.container is not None or (site.slurm is None and site.process is None)  # or in one container
        if exceeded is None and in_pod and requested.tasks > 1:
            if (requested.nodes or 1) > 1 or requested.tasks > MAX_POD_TASKS:
                return Decision(reasons.SINGLE_TASK_ONLY, f"tasks: {requested.tasks}, nodes: {requested.nodes or 1}")
            exceeded = over_in_pod(client, site.pods)
        unlisted = None if client.predates("0.12") else find_unlisted_device(client, site)
    except ValueError as error:
        return Decision(reasons.INVALID_SPEC, f"resources: {error}")
    if exceeded is not None:
        return Decision(reasons.OVER_CEILING, f"{exceeded}: at most {site.pods.ceilings[exceeded]} (pods.ceilings)")
    if unlisted is not None:
        return Decision(reasons.DEVICE_NOT_ALLOWED, f"{unlisted}; to offer it, add it to pods.ceilings")
    return None


def _check_deadline_and_minimums(client: FederatedClient, site: SiteFile) -> Decision | None:
    policy = site.policy
    if policy.max_seconds is not None and client.deadline > policy.max_seconds:
        return Decision(reasons.TOO_LONG, f"{client.deadline} s, at most {policy.max_seconds} (policy.maxSeconds)")
    for name, attribute in (("minCohort", "min_cohort"), ("minExamples", "min_examples")):
        asked = client.privacy.get(name, 0)
        least = getattr(policy.privacy, attribute)
        if asked < least and (policy.privacy.is_set(attribute) or not client.predates("0.11")):
            return _too_weak(name, asked, least)
    return None


def _too_weak(name: str, asked: int, least: int) -> Decision:
    return Decision(
        reasons.PRIVACY_TOO_WEAK, f"{name} {asked}, at least {least}; to allow it, set policy.privacy.{name}: {asked}"
    )


def _check_terms(client: FederatedClient, site: SiteFile) -> Decision | None:
    try:
        terms = job_terms.read(client.terms) if client.terms else None
    except ValueError as error:
        return Decision(reasons.INVALID_TERMS, str(error))
    if terms is not None:
        contradictions = list(job_terms.contradictions(client, terms))
        if contradictions:
            return Decision(reasons.INVALID_TERMS, ", ".join(contradictions))
    required = site.policy.privacy
    budget = site.datasets[client.dataset].budget
    level = "" if terms is None else terms.secure_aggregation
    noise = None if terms is None else terms.noise
    if job_terms.LEVELS.index(level) < job_terms.LEVELS.index(required.secure_aggregation or ""):
        return Decision(
            reasons.PRIVACY_TOO_WEAK,
            f"secureAggregation {level or 'none'}, at least {required.secure_aggregation} in policy.privacy",
        )
    if budget is not None and (noise is None or not budget.accepts(noise.unit)):
        return Decision(
            reasons.PRIVACY_TOO_WEAK,
            f"datasets.{client.dataset}.budget needs differentialPrivacy with unit {budget.unit}",
        )
    if terms is not None and terms.by_silo and not required.allow_results_by_silo:
        return Decision(
            reasons.RESULTS_BY_SILO_NOT_ALLOWED, "spec.results.bySilo needs policy.privacy.allowResultsBySilo"
        )
    if terms is not None and required.pins is not None:
        fault = job_terms.unpinned(client.silo, terms, required.pins)
        if fault:
            return Decision(reasons.PEERS_NOT_PINNED, fault)
    return None


def _check_preparation(client: FederatedClient, site: SiteFile) -> Decision | None:
    """The object that answers a preparation's questions is a client too. Umbel's usual preparations need no entry."""
    if not client.terms:
        return None
    terms = job_terms.read(client.terms)
    if not terms.preparing_silos:
        return None
    module = terms.of_preparation().client
    if module == USUAL_APP["client"] or _matches(module, site.policy.clients):
        return None
    return Decision(reasons.CLIENT_NOT_ALLOWED, _none_of(module, site.policy.clients, "clients"))


def _check_analysis(client: FederatedClient, site: SiteFile) -> Decision | None:
    if not client.terms:
        return None
    terms = job_terms.read(client.terms)
    analysis = terms.analysis
    if analysis is None:
        return None
    required = site.policy.privacy
    if rules_on_sum(terms) and not required.allow_rules_on_sum:
        return Decision(reasons.PRIVACY_TOO_WEAK, "rulesApplyTo Sum needs policy.privacy.allowRulesOnSum")
    if silo_minimum(terms) < required.min_silo_rows:
        return _too_weak("minSiloRows", silo_minimum(terms), required.min_silo_rows)
    table = site.datasets[client.dataset].table
    if table is not None and table.allow_exact_results is None and client.predates("0.11"):
        table = table.model_copy(update={"allow_exact_results": True})
    refusal = f"datasets.{client.dataset} has no table" if table is None else table.refusal(analysis)
    if refusal is None and not site.datasets[client.dataset].has_location:
        refusal = f"datasets.{client.dataset} has a table, but no data; {ADD_LOCATION}"
    return None if refusal is None else Decision(reasons.ANALYSIS_NOT_ALLOWED, refusal)


def _peers_pinned(client: FederatedClient, site: SiteFile) -> bool | None:
    """For a job that is allowed: whether the silo knows its peers' keys without relying on the hub. None without secure
    aggregation."""
    masks = client.terms and job_terms.read(client.terms).secure_aggregation
    return site.policy.privacy.pins is not None if masks else None


def _decide_by_approval(client: FederatedClient, site: SiteFile, answers: Answers) -> Decision:
    if site.policy.approval == "Auto":
        return Decision(reasons.POLICY_ALLOWS, "the policy approves automatically", pinned=_peers_pinned(client, site))
    request = request_of(client)
    state = approval_state(request, answers)
    if state == "Denied" and answers[client.name].fingerprint != request.fingerprint:
        return Decision(reasons.DENIED, exact_reason=reasons.DENIED_EARLIER)
    if state == "Denied" and isinstance(answers[client.name], ChangeRequest):
        return Decision(reasons.DENIED, exact_reason=reasons.CHANGES_REQUESTED)
    if state == "Approved":
        return Decision(
            reasons.POLICY_ALLOWS, f"approved by {answers[client.name].by}", pinned=_peers_pinned(client, site)
        )
    return Decision(_REASON_BY_APPROVAL_STATE[state])


def _matches(text: str, patterns: Iterable[str]) -> bool:
    return any(fnmatchcase(text, pattern) for pattern in patterns)
