"""Names and labels of everything that the control plane makes. They are deterministic, so a second try finds what the
first one made."""

import hashlib
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

PREFIX = "umbel.dev"
MANAGED_BY = "app.kubernetes.io/managed-by"
JOB = f"{PREFIX}/job"
JOB_NAMESPACE = f"{PREFIX}/job-namespace"
JOB_UID = f"{PREFIX}/job-uid"
RETAINED = f"{PREFIX}/retained"  # a label of the state that a deleted job has left in a silo
SILO = f"{PREFIX}/silo"
COMPONENT = f"{PREFIX}/component"
DIGEST = f"{PREFIX}/digest"  # annotation: the digest of the object as it was applied
SUBMITTER = f"{PREFIX}/submitter"  # annotation of a job: the user who has created it, or last changed its spec
FETCHED = f"{PREFIX}/fetched"  # annotation of a job: its uid, once its submitter has fetched the results
# Annotations of a job, for the owners of the data.
PURPOSE = f"{PREFIX}/purpose"
CONTACT = f"{PREFIX}/contact"
# Annotations of a model volume.
MODEL = f"{PREFIX}/model"
IMAGE = f"{PREFIX}/image"
FINISHED = f"{PREFIX}/finished"
# Two more, which outlive its job.
TOTAL = f"{PREFIX}/total"
FAILURE = f"{PREFIX}/failure"
# A model volume gets these, and its job's SUBMITTER and FETCHED, when the job is deleted.
DELETED = f"{PREFIX}/deleted"  # the time
UNTRAINED = f"{PREFIX}/untrained"  # "true" if no round was committed
OUTPUT_ERROR = f"{PREFIX}/output-error"  # why the model is not at spec.model.output.uri
READER = f"{PREFIX}/reader"  # annotation of a model volume: pull secrets and placement for a pod that reads it
SERVER_ADDRESS = f"{PREFIX}/server-address"  # annotation of a FederatedClient: where the entrance reaches its server
AGENT_REPORT = f"{PREFIX}/agent"  # annotation of an agent's Lease
INVITED_UNTIL = f"{PREFIX}/invited-until"  # annotation of a Silo: when its invitation ends
ORIGINAL_UID = "originalUid"  # field of a FederatedJob's status
FINALIZER = f"{PREFIX}/federatedjob"
OPERATOR = f"{PREFIX}/operator"  # spec.managedBy of jobs for this operator, which is also the default

# Field managers of what hub and agents apply.
HUB_MANAGER = "umbel-hub"
AGENT_MANAGER = "umbel-agent"
AGENT = "umbel-agent"  # name of an agent's ServiceAccount and Lease in its silo's namespace at the hub
SILO_NAMESPACE = "umbel-silo-"
BASE32 = "abcdefghijklmnopqrstuvwxyz234567"


def job_uid(job: Mapping[str, Any]) -> str:
    """Returns the uid that a FederatedJob has in labels, checkpoints and silos. A restored job keeps its first one.
    That is in the status, which authors cannot write, so nobody can claim the state of another's job."""
    return str((job.get("status") or {}).get(ORIGINAL_UID) or job["metadata"]["uid"])


@lru_cache(maxsize=2048)  # a reconcile asks several times for each of the job's silos
def client(trust_domain: str, namespace: str, job: str, silo: str) -> str:
    """Returns the name of a FederatedClient and of what the silo makes for it. The hash distinguishes jobs of one
    name."""
    return f"{job}-{short_hash(trust_domain, namespace, job, silo)}"


def short_hash(*parts: str) -> str:
    """Returns ten characters for a DNS label, which hold 50 bits."""
    number = int.from_bytes(hashlib.sha256("\0".join(parts).encode()).digest()[:8], "big")
    return "".join(BASE32[number >> shift & 31] for shift in range(0, 50, 5))


def server(job: str) -> str:
    return f"{job}-server"


def second_route(job: str, transport: str) -> str:
    return f"{server(job)}-{transport}"


def admin(job: str) -> str:
    return f"{job}-admin"


def server_tls(job: str) -> str:
    return f"{job}-server-tls"


def model_volume(job: str, uid: str) -> str:
    """The name contains the job's uid, so a later job of the same name never finds the volume."""
    return f"{job}-model-{uid[:8]}"


def silo_namespace(silo: str) -> str:
    return SILO_NAMESPACE + silo
