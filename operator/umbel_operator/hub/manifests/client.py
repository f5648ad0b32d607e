"""The FederatedClient of a silo, which is in that silo's namespace at the hub."""

from __future__ import annotations

from collections.abc import Mapping

from umbel.job import FederatedJob
from umbel.job import Silo as Participant
from umbel.manifest.rules import SINGLE_UPDATES
from umbel.wire.pki import server_name
from umbel_operator import names
from umbel_operator.hub.manifests.common import JobIdentity, Object
from umbel_operator.hub.settings import HubSettings

LONGEST_SUBMITTER = 512  # characters, as in the CustomResourceDefinition


def federated_client(
    job: JobIdentity,
    manifest: FederatedJob,
    participant: Participant,
    settings: HubSettings,
    *,
    desired: str,
    url: str | None,
    bundle: str,
    certificate: str | None,
    terms: str = "",
    continues: Mapping[str, str] | None = None,
    submitter: str = "",
) -> Object:
    spec: Object = {
        "job": {"name": job.name, "namespace": job.namespace, "uid": job.uid},
        "silo": participant.name,
        "desiredState": desired,
        "trustDomain": settings.trust_domain,
        "app": {"image": manifest.spec.app.image, "client": manifest.spec.app.client},
        "dataset": participant.dataset,
        "resources": participant.resources.model_dump(mode="json"),
        "privacy": {
            # These strategies may publish the update of one silo, which a silo's policy can refuse.
            "minCohort": 1 if manifest.spec.strategy.name in SINGLE_UPDATES else manifest.spec.privacy.min_cohort,
            "minExamples": manifest.spec.privacy.min_examples,
        },
        "activeDeadlineSeconds": manifest.spec.active_deadline_seconds,
        "authorities": bundle,
    }
    if ":" in manifest.spec.strategy.name:
        spec["app"]["algorithm"] = manifest.spec.strategy.name
    if terms:
        spec["terms"] = terms
    if continues:
        spec["continues"] = dict(continues)
    if submitter and settings.submitters_checked:
        spec["submitter"] = submitter[:LONGEST_SUBMITTER]
    if url:
        spec["server"] = {"url": url, "name": server_name(job.name, job.namespace)}
    if certificate:
        spec["certificate"] = certificate
    return {
        "apiVersion": "umbel.dev/v1alpha1",
        "kind": "FederatedClient",
        "metadata": {
            "name": names.client(settings.trust_domain, job.namespace, job.name, participant.name),
            "namespace": names.silo_namespace(participant.name),
            "labels": {**job.labels, names.SILO: participant.name},
        },
        "spec": spec,
    }
