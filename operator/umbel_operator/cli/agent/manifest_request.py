"""Reads a manifest as the request that a hub would make of this silo, for jobs that do not exist yet."""

import itertools
from dataclasses import replace
from pathlib import Path

from umbel.errors import CliError
from umbel.job import FederatedJob, Resources, Silo, resolve
from umbel.privacy.terms import JobTerms, needs_terms
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.settings.site_values import EVERY
from umbel_operator.agent.values import federatedclient
from umbel_operator.agent.values.request import ApprovalRequest, request_of

NO_IMAGE = "none"  # stands in while a manifest without an image is read as a request


def allowing_any_image(site: SiteFile) -> SiteFile:
    """Returns the site file by which the rest of a manifest without an image is judged."""
    policy = site.policy.model_copy(update={"images": ("*",), "require_digest": False})
    return site.model_copy(update={"policy": policy})


def for_manifest(site: SiteFile, job: FederatedJob) -> SiteFile:
    """Returns the site file by which a manifest is judged. One without a namespace gets it only when it is submitted,
    so the site's limits on namespaces say nothing about it yet."""
    if "namespace" in job.metadata.model_fields_set:
        return site
    anywhere = {"namespaces": EVERY}
    datasets = {name: dataset.model_copy(update=anywhere) for name, dataset in site.datasets.items()}
    return site.model_copy(update={"policy": site.policy.model_copy(update=anywhere), "datasets": datasets})


def request_in(path: Path, job: FederatedJob, site: SiteFile) -> ApprovalRequest:
    """Returns the request that the hub would make, by the hub's own code. Raises CliError or JobError."""
    from umbel_operator.hub.manifests.client import federated_client
    from umbel_operator.hub.manifests.common import JobIdentity
    from umbel_operator.hub.settings import HubSettings

    job = resolve(job)
    own = next((silo for silo in job.spec.silos if silo.name == site.silo), None)
    if own is None:
        raise CliError(
            f"{path}: spec.silos does not include this silo, {site.silo}; the job's author must list or select it"
        )
    identity = JobIdentity(job.metadata.name, job.metadata.namespace, "unknown")
    obj = federated_client(
        identity,
        _with_image(job),
        own,
        HubSettings(),
        desired="Running",
        url=None,
        bundle="",
        certificate=None,
        terms=JobTerms.for_agents(job).for_silo(site.silo).text if needs_terms(job) else "",
        continues={"name": job.spec.continue_from, "uid": "unknown"} if job.spec.continue_from else None,
        annotations=job.metadata.annotations,
    )
    try:
        request = request_of(federatedclient.read(obj, site.policy.algorithms))
    except ValueError as error:
        raise CliError(f"{path}: an agent would reject this job: {error}") from None
    return replace(request, image=job.spec.app.image or "")


def as_if_selected(job: FederatedJob, site: SiteFile) -> FederatedJob:
    """Returns a job with a siloSelector as the hub would run it with this silo and as few others as it needs. Its terms
    name no other silo, since a selector is incompatible with secure aggregation and programs. Raises JobError."""
    selector = job.spec.silo_selector
    if selector is None:
        return job
    rounds = resolve(job).spec.rounds
    others = (f"selected-{number}" for number in itertools.count(1) if f"selected-{number}" != site.silo)
    names = [site.silo, *itertools.islice(others, max(rounds.updates or 1, rounds.quorum or 1) - 1)]
    silos = tuple(
        Silo(name=entry, dataset=selector.dataset, resources=selector.resources or Resources()) for entry in names
    )
    return job.model_copy(update={"spec": job.spec.model_copy(update={"silos": silos, "silo_selector": None})})


def _with_image(job: FederatedJob) -> FederatedJob:
    app = job.spec.app.model_copy(update={"image": job.spec.app.image or NO_IMAGE})
    return job.model_copy(update={"spec": job.spec.model_copy(update={"app": app})})
