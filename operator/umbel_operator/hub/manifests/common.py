"""What all objects of a job have in common."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from umbel.job import FederatedJob
from umbel.manifest.changes import DEFAULTS
from umbel.manifest.fields.rounds import LOSS
from umbel.manifest.migration import has_rules_of
from umbel_operator.api import names

Object = dict[str, Any]
SERVER = "server"  # component label of the server's pod


@dataclass(frozen=True, slots=True)
class JobIdentity:
    """The job's name, namespace and uid, and the labels and the owner reference that follow from them.

    Attributes:
        uid: See `names.job_uid`.
        object_uid: The metadata.uid of the FederatedJob, which differs from ``uid`` after a restore.
    """

    name: str
    namespace: str
    uid: str
    object_uid: str = ""

    @property
    def labels(self) -> Mapping[str, str]:
        return {
            names.MANAGED_BY: "umbel",
            names.JOB: self.name,
            names.JOB_NAMESPACE: self.namespace,
            names.JOB_UID: self.uid,
        }

    @property
    def owner(self) -> Object:
        return {
            "apiVersion": "umbel.dev/v1alpha1",
            "kind": "FederatedJob",
            "name": self.name,
            "uid": self.object_uid or self.uid,
            "controller": True,
            "blockOwnerDeletion": False,
        }

    @property
    def pod_labels(self) -> Mapping[str, str]:
        """The labels by which Services, the NetworkPolicy and the StatefulSet select the server's pod."""
        return {names.JOB_UID: self.uid, names.COMPONENT: SERVER}


def meta(job: JobIdentity, name: str, *, owned: bool = True, **more: Any) -> Object:
    metadata: Object = {"name": name, "namespace": job.namespace, "labels": dict(job.labels), **more}
    if owned:
        metadata["ownerReferences"] = [job.owner]
    return metadata


def resolved_manifest(job: FederatedJob) -> str:
    """Returns the manifest that the server reads, with all defaults and without the API server's own fields.

    A server refuses fields that it does not know. A new job makes use of that: it records the release of its defaults
    in a field that a server of an earlier release refuses, so that it never runs with older defaults.

    An upgrade must not change these bytes for an existing job, so this leaves out what the job's hub left out: a `loss`
    that the job does not declare, the empty `config` of a silo, the usual mode and transport, unused compression and
    bias correction, and what only the operator needs to know about approvals and the Service.
    """
    spec = job.spec.model_dump(mode="json", by_alias=True, exclude_none=True)
    if not has_rules_of(job, "0.11"):
        _leave_out_migrated_values(spec)
    spec["metrics"] = [metric for metric in spec["metrics"] if metric != {"name": LOSS}]
    del spec["approvalWaitSeconds"]
    if not job.spec.app.keep_files:
        spec["app"].pop("keepFiles", None)
    for silo in spec["silos"]:
        if not silo["config"]:
            del silo["config"]
    for name in ("annotations", "loadBalancerClass"):
        spec["server"]["expose"].pop(name, None)
    if job.spec.server.transports == ("grpc",):
        del spec["server"]["transports"]
    if not any(spec["results"].values()):
        del spec["results"]
    if not job.spec.evaluation.initial:
        spec["evaluation"].pop("initial", None)
    if job.spec.rounds.mode == "Synchronous":
        del spec["rounds"]["mode"]
    spec["compression"] = {name: codec for name, codec in spec["compression"].items() if codec != "None"}
    if not spec["compression"]:
        del spec["compression"]
    if not spec["strategy"]["parameters"].get("biasCorrection", True):
        del spec["strategy"]["parameters"]["biasCorrection"]
    metadata = {"name": job.metadata.name, "namespace": job.metadata.namespace}
    body = {"apiVersion": job.api_version, "kind": job.kind, "metadata": metadata, "spec": spec}
    if has_rules_of(job, "0.11"):
        body[DEFAULTS] = job.defaults.release
    return json.dumps(body, indent=1, sort_keys=True) + "\n"


def _leave_out_migrated_values(spec: Object) -> None:
    """Keeps the bytes that the server of a job from before 0.11 has always had."""
    for metric in spec["metrics"]:
        metric.pop("mean", None)
    if not spec["preflight"]:
        del spec["preflight"]
