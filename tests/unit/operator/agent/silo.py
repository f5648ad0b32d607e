"""A silo in memory: a hub that signs certificates, a cluster that stores objects, and an agent's passes over them."""

import base64
import datetime
from pathlib import Path
from typing import Any

from cryptography import x509

from umbel.wire.pki import Authority, silo_id
from umbel_operator.agent.backends.kubernetes.actions import ApplyObject, CreateKeySecret, DeleteObject, SetLabels
from umbel_operator.agent.backends.kubernetes.pod_client import ClusterObjects, PodClient
from umbel_operator.agent.decisions.policy import decide
from umbel_operator.agent.decisions.reconcile import plan_removal, plan_stop, reconcile
from umbel_operator.agent.decisions.time_limit import within_time_limit
from umbel_operator.agent.settings import site
from umbel_operator.agent.values import federatedclient, identity
from umbel_operator.agent.values.answers import ApprovalAnswer
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.agent.values.plan import ClientPlan, Clocks
from umbel_operator.api.conditions import timestamp

Object = dict[str, Any]

NAMESPACE = "clients"
NOW = 1_800_000_000.0
UID = "0f3c2a9e-1111-2222-3333-444455556666"
NAME = "digits-abcdefghij"
IMAGE = "registry.example.org/acme/ct@sha256:" + "0" * 64
UNASKED = {"approval": "Auto", "clients": ["*"], "namespaces": ["*"], "jobs": ["*"]}
KEY = identity.new_key()  # making one takes longer than all the rest of a test


def site_file(**parts: Any) -> site.SiteFile:
    whole = {
        "silo": "hospital-a",
        "policy": {"images": ["registry.example.org/acme/*"], "requireDigest": False, **UNASKED},
        "datasets": {"chest-ct": {"volumeClaim": "ct-2026", "subPath": "chest"}, "named": {}},
    }
    return site.parse({**whole, **parts})


def federated_client(*, status: Object | None = None, uid: str = UID, **spec: Any) -> Object:
    whole = {
        "job": {"name": "digits", "namespace": "default", "uid": uid},
        "silo": "hospital-a",
        "desiredState": "Running",
        "trustDomain": "umbel.local",
        "app": {"image": IMAGE, "client": "ct.client:app"},
        "dataset": "named",
        "privacy": {"minCohort": 3, "minExamples": 11},
        "activeDeadlineSeconds": 86_400,
        "server": {"url": "grpcs://10.96.3.4:8443", "name": "digits.default.umbel.internal"},
    }
    return {
        "apiVersion": "umbel.dev/v1alpha1",
        "kind": "FederatedClient",
        "metadata": {"name": NAME, "namespace": "umbel-silo-hospital-a", "generation": 1, "uid": "fc"},
        "spec": {key: value for key, value in {**whole, **spec}.items() if value is not None},
        "status": status or {},
    }


def client(**parts: Any) -> FederatedClient:
    return federatedclient.read(federated_client(**parts))


def ended(code: int, message: str = "", reason: str = "Error") -> Object:
    return {"exitCode": code, "reason": reason, "message": message}


def pod(name: str = "client-1", *, uid: str = UID, state: Object | None = None, last: Object | None = None) -> Object:
    status: Object = {"phase": "Running"}
    if state is not None or last is not None:
        container = {"name": "client", "state": state or {}, "lastState": {"terminated": last} if last else {}}
        status["containerStatuses"] = [container]
    labels = {"umbel.dev/client": NAME, "umbel.dev/job-uid": uid}
    return {"metadata": {"name": name, "labels": labels, "creationTimestamp": "2027-01-15T08:00:00Z"}, "status": status}


RUNNING = {"running": {"startedAt": "2027-01-15T07:00:00Z"}}


class World:
    """The passes of an agent over one FederatedClient. The hub signs requests when `sign` is called."""

    def __init__(self, ca: Path, site_: site.SiteFile | None = None, **spec: Any) -> None:
        self.authority = Authority.create(ca)
        self.site = site_ or site_file()
        self.fc = federated_client(authorities=self.authority.bundle.decode(), **spec)
        self.objects: dict[tuple[str, str], Object] = {}
        self.pods: list[Object] = []
        self.now = NOW
        self.finished_since: float | None = None
        self.gone = False
        self.answers: dict[str, ApprovalAnswer] = {}

    def change(self, **spec: Any) -> None:
        merged = {**self.fc["spec"], **spec}
        self.fc["spec"] = {key: value for key, value in merged.items() if value is not None}
        self.fc["metadata"]["generation"] += 1

    def sign(self, *, uri: str | None = None, hours: float = 24.0) -> None:
        """Signs as the hub does: the certificate is for this silo, whatever the request names."""
        asked = x509.load_pem_x509_csr(self.fc["status"]["certificateRequest"].encode())
        uri = uri or silo_id("umbel.local", "hospital-a")
        found = self.authority._sign(asked.public_key(), uri, (), hours)
        shift = self.now - datetime.datetime.now(datetime.UTC).timestamp()
        if abs(shift) > 60:
            found = self._shifted(found, datetime.timedelta(seconds=shift))
        pem = found.public_bytes(identity.serialization.Encoding.PEM).decode()
        self.change(certificate=pem, authorities=self.authority.bundle.decode())

    def _shifted(self, found: x509.Certificate, shift: datetime.timedelta) -> x509.Certificate:
        builder = (
            x509.CertificateBuilder()
            .subject_name(found.subject)
            .issuer_name(found.issuer)
            .public_key(found.public_key())
            .serial_number(found.serial_number)
            .not_valid_before(found.not_valid_before_utc + shift)
            .not_valid_after(found.not_valid_after_utc + shift)
        )
        for extension in found.extensions:
            builder = builder.add_extension(extension.value, extension.critical)
        return builder.sign(self.authority.key, identity.hashes.SHA256())

    def seen(self) -> ClusterObjects:
        def of(kind: str) -> tuple[Object, ...]:
            return tuple(obj for (k, _), obj in sorted(self.objects.items()) if k == kind)

        kinds = ("Deployment", "Secret", "NetworkPolicy", "PersistentVolumeClaim")
        return ClusterObjects(*(of(kind) for kind in kinds), pods=tuple(self.pods))

    def managed(self, client: FederatedClient | None) -> PodClient:
        return PodClient(client, self.site, self.seen(), NAMESPACE)

    def plan(self) -> ClientPlan:
        if self.gone:
            return plan_removal(self.managed(None))
        try:
            read = federatedclient.read(self.fc)
        except ValueError:
            return plan_stop(self.managed(None))
        if read.desired == "Finished" and self.finished_since is None:
            self.finished_since = self.now
        managed = self.managed(read)
        decision = within_time_limit(
            read, decide(read, self.site, self.answers), self.site.policy, managed.first_started, self.now
        )
        return reconcile(read, decision, managed, Clocks(self.now, self.finished_since))

    def one_pass(self) -> ClientPlan:
        plan = self.plan()
        for action in plan.actions:
            self.do(action)
        if plan.status is not None:
            self.fc["status"] = plan.status
        return plan

    def settle(self) -> int:
        """Makes passes until there is nothing to write, and returns how many of them wrote something."""
        for number in range(12):
            if not self.one_pass().writes:
                return number
        raise AssertionError("the passes do not come to rest")

    def do(self, action: object) -> None:
        match action:
            case ApplyObject(obj):
                key = obj["kind"], obj["metadata"]["name"]
                before = self.objects.get(key, {})
                made = {"creationTimestamp": timestamp(self.now), **before.get("metadata", {})}["creationTimestamp"]
                merged = {**before, **obj, "metadata": {**obj["metadata"], "creationTimestamp": made}}
                if obj["kind"] == "Secret":
                    merged["data"] = {**before.get("data", {}), **obj.get("data", {})}
                self.objects[key] = merged
            case CreateKeySecret(secret):
                key = "Secret", secret["metadata"]["name"]
                self.objects.setdefault(key, {**secret, "data": {"tls.key": base64.b64encode(KEY).decode()}})
            case DeleteObject(kind, name, _):
                self.objects.pop((kind, name), None)
            case SetLabels(kind, name, labels):
                obj = self.objects[kind, name]
                merged_labels = {**obj["metadata"]["labels"], **labels}
                kept = {key: value for key, value in merged_labels.items() if value is not None}
                self.objects[kind, name] = {**obj, "metadata": {**obj["metadata"], "labels": kept}}

    # ---- what a test asks

    def kinds(self) -> list[str]:
        return sorted(kind for kind, _ in self.objects)

    def one(self, kind: str) -> Object:
        (found,) = [obj for (k, _), obj in self.objects.items() if k == kind]
        return found

    @property
    def replicas(self) -> int:
        return int(self.one("Deployment")["spec"]["replicas"])

    def said(self, type_: str) -> tuple[str, str]:
        found = {entry["type"]: entry for entry in self.fc["status"]["conditions"]}
        return found[type_]["status"], found[type_]["reason"]
