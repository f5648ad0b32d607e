"""Builds the objects of one client in the silo's cluster. Pure."""

import base64
import copy
import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from umbel.common.contracts.client_requeue import REQUEUE_VARIABLE
from umbel.common.contracts.script_command import as_it_runs
from umbel.wire import address, proxies
from umbel_operator.agent.backends.kubernetes import datasets
from umbel_operator.agent.decisions import client_variables
from umbel_operator.agent.decisions.allocation import allocation, pod_resources
from umbel_operator.agent.decisions.resources import effective, whole_cpus
from umbel_operator.agent.settings import eligibility
from umbel_operator.agent.settings.site import Pods, SiteFile
from umbel_operator.agent.settings.site_datasets import EARLIER, SHARED, STATE, TLS, TMP, Egress
from umbel_operator.agent.values.federatedclient import CLIENT, FederatedClient, ServerAddress
from umbel_operator.agent.values.managed_client import GPU_MISSING, PRIVACY
from umbel_operator.api import pod_security
from umbel_operator.api.digest import stamped
from umbel_operator.api.names import DIGEST
from umbel_operator.api.quantity import larger

Object = dict[str, Any]

SERVER = "umbel.dev/server"
TABLE_DIGEST = "umbel.dev/table-digest"
PAUSE = "umbel.dev/pause"  # an annotation of a paused client's Deployment, with the ID of the pause
TRIAL_OF = "umbel.dev/trial-of"  # a label of a trial's pod, with its silo
TMP_SIZE = "10Gi"
# This does not follow the round's timeout: a client that is told to stop does not finish its epoch, and a silo must be
# able to end a job, or drain a node, at once. So 30 s after a job's deletion nothing of it is left.
GRACE_SECONDS = 15
SERVER_PORT = 8443  # the port of the server's pod, to which a NodePort or Service leads if both are in one cluster
# A NetworkPolicy applies to the port of the pod that answers, and OpenShift's DNS pods listen on 5353.
DNS_PORTS = (53, 5353)


@dataclass(frozen=True, slots=True)
class Outlet:
    """The Service of the silo's outlet.

    Attributes:
        host: The Service's IP address. Clients get an address because they may not use DNS.
        pods: The labels of the outlet's pods, which listen on the same ``port``.
    """

    host: str
    port: int
    pods: Mapping[str, str]

    @classmethod
    def of(cls, service: Object | None) -> Outlet | None:
        """Returns None if clients cannot use this Service."""
        spec = (service or {}).get("spec") or {}
        if spec.get("clusterIP", "None") == "None" or not spec.get("selector") or not spec.get("ports"):
            return None
        return cls(spec["clusterIP"], spec["ports"][0]["port"], spec["selector"])

    @property
    def address(self) -> str:
        return address.join(self.host, self.port)


def secret_name(client: FederatedClient) -> str:
    return f"{client.name}-tls"


def volume_name(client: FederatedClient) -> str:
    """The name contains the job's uid, so a new job of the same name never finds the state of the old one."""
    return f"{client.name}-{client.job.uid[:8]}".rstrip("-")  # the schema admits any DNS label as a uid


def _metadata(client: FederatedClient, name: str, namespace: str) -> Object:
    return {"name": name, "namespace": namespace, "labels": client.labels}


def key_secret(client: FederatedClient, namespace: str) -> Object:
    """The Secret without the key, which is made when the Secret is created."""
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": _metadata(client, secret_name(client), namespace),
        "type": "Opaque",
    }


def certificate_secret(
    client: FederatedClient, namespace: str, certificate: str, authorities: str, privacy: str = ""
) -> Object:
    """The fields that are added to the Secret with the key. The key is not among them, so this apply never changes
    it."""
    data = {"tls.crt": _base64(certificate), "ca.crt": _base64(authorities)}
    data |= {PRIVACY: _base64(privacy)} if privacy else {}
    return stamped({**key_secret(client, namespace), "data": data})


def network_policy(
    client: FederatedClient, site: SiteFile, namespace: str, server: ServerAddress | None, outlet: Outlet | None = None
) -> Object:
    """Allows no incoming connections, and outgoing ones only on the way to the server, and to what the site file adds.
    DNS can carry data out too, so it is allowed only where a name may have to be looked up."""
    dataset = site.datasets[client.dataset]
    added = [egress_rule(entry) for entry in (*site.network.egress, *dataset.egress)]
    egress: list[Object] = [dns_rule()] if added or (outlet is None and not site.policy.servers) else []
    if outlet is not None:
        to = [{"podSelector": {"matchLabels": dict(outlet.pods)}}]
        egress.append({"to": to, "ports": [{"protocol": "TCP", "port": outlet.port}]})
    elif site.policy.servers:
        egress += map(egress_rule, site.policy.servers)
    elif server is not None:
        ports = sorted({SERVER_PORT, urlsplit(server.url).port or 443, *_proxy_ports({**site.pods.env, **dataset.env})})
        egress.append({"ports": [{"protocol": "TCP", "port": port} for port in ports]})
    egress += added
    return stamped(
        {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": _metadata(client, client.name, namespace),
            "spec": {
                "podSelector": {"matchLabels": {CLIENT: client.name}},
                "policyTypes": ["Ingress", "Egress"],
                "ingress": [],
                "egress": egress,
            },
        }
    )


def _proxy_ports(environment: Mapping[str, str]) -> set[int]:
    """Returns the port of the proxy that the site file sets for its clients."""
    addresses = (value for name, value in environment.items() if name.lower() in proxies.NAMES)
    urls = (urlsplit(value if "://" in value else f"http://{value}") for value in addresses if value)
    return {url.port or 80 for url in urls}


def dns_rule() -> Object:
    return {"ports": [{"protocol": protocol, "port": port} for port in DNS_PORTS for protocol in ("UDP", "TCP")]}


def egress_rule(entry: Egress) -> Object:
    rule: Object = {"to": [{"ipBlock": {"cidr": entry.cidr}}]}
    if entry.ports:
        rule["ports"] = [{"protocol": "TCP", "port": port} for port in entry.ports]
    return rule


def claim_spec(site: SiteFile, size: str) -> Object:
    state = site.state
    spec: Object = {"accessModes": list(state.access_modes), "resources": {"requests": {"storage": size}}}
    if state.storage_class_name is not None:
        spec["storageClassName"] = state.storage_class_name
    return spec


def state_volume(client: FederatedClient, site: SiteFile, namespace: str) -> Object:
    return stamped(
        {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": _metadata(client, volume_name(client), namespace),
            "spec": claim_spec(site, site.state.size),
        }
    )


def deployment(client: FederatedClient, site: SiteFile, namespace: str, server: ServerAddress, replicas: int) -> Object:
    """The Deployment runs one pod at a time, because only one may write to the state volume. The pod's template
    contains nothing of the certificate, so a renewal restarts nothing."""
    metadata = _metadata(client, client.name, namespace)
    of_pod = {"labels": {**site.pods.labels, **client.labels}, "annotations": dict(site.pods.annotations)}
    metadata["annotations"] = {SERVER: json.dumps([server.url, server.name])}
    return stamped(
        {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": metadata,
            "spec": {
                "replicas": replicas,
                "revisionHistoryLimit": 0,
                "strategy": {"type": "Recreate"},
                "selector": {"matchLabels": {CLIENT: client.name}},
                "template": pod_security.template(of_pod, _pod(client, site, server), fixed_user=site.pods.fixed_user),
            },
        }
    )


def with_earlier_state(deployment: Object, client: FederatedClient, claim: str) -> Object:
    """Lets the client of a Deployment read the state volume of the job that it continues."""
    deployment = copy.deepcopy(deployment)
    del deployment["metadata"]["annotations"][DIGEST]
    pod = deployment["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    pod["volumes"].append({"name": "earlier", "persistentVolumeClaim": {"claimName": claim}})
    container["volumeMounts"].append({"name": "earlier", "mountPath": EARLIER, "readOnly": True})
    container["env"] += [{"name": k, "value": v} for k, v in client_variables.earlier_state(client, EARLIER).items()]
    return stamped(deployment)


def without_proxy_for(deployment: Object, host: str) -> Object:
    """Keeps the client of a Deployment from using a proxy of the site file for its connections to ``host``."""
    deployment = copy.deepcopy(deployment)
    del deployment["metadata"]["annotations"][DIGEST]
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    variables = {entry["name"]: entry.get("value", "") for entry in container["env"]}
    if any(name.lower() in proxies.NAMES for name in variables):
        listed = ",".join(filter(None, (variables.get("no_proxy") or variables.get("NO_PROXY"), host)))
        others = [entry for entry in container["env"] if entry["name"] != "no_proxy"]
        container["env"] = [*others, {"name": "no_proxy", "value": listed}]
    return stamped(deployment)


def with_gpu_check(deployment: Object, client: FederatedClient, site: SiteFile) -> Object:
    """Makes the container of a Deployment unready while its client does not see the GPU that it has requested. This is
    not part of the digest, so that it restarts no client that an earlier version has started."""
    variables = client_variables.gpu(client, site)
    if variables:
        deployment = copy.deepcopy(deployment)
        (container,) = deployment["spec"]["template"]["spec"]["containers"]
        already_set = {entry["name"] for entry in container["env"]}
        container["env"] += [
            {"name": name, "value": value} for name, value in variables.items() if name not in already_set
        ]
        probe = ["test", "!", "-e", f"{STATE}/{GPU_MISSING}"]
        container["readinessProbe"] = {"exec": {"command": probe}, "periodSeconds": 5, "timeoutSeconds": 10}
    return deployment


def with_eviction_settings(deployment: Object) -> Object:
    """Has the client announce an eviction to its server, and lets /tmp grow to the limit of ephemeral-storage. This is
    not part of the digest, so that it restarts no client that an earlier version has started."""
    deployment = copy.deepcopy(deployment)
    pod = deployment["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    if all(entry["name"] != REQUEUE_VARIABLE for entry in container["env"]):
        container["env"].append({"name": REQUEUE_VARIABLE, "value": "1"})
    tmp = next(volume for volume in pod["volumes"] if volume["name"] == "tmp")
    tmp["emptyDir"]["sizeLimit"] = larger(TMP_SIZE, container["resources"]["limits"].get("ephemeral-storage"))
    return deployment


def with_table(deployment: Object, client: FederatedClient, site: SiteFile) -> Object:
    """Gives the client of a Deployment its table's settings. They have their own digest, so that they restart no client
    that an earlier version has started."""
    deployment = copy.deepcopy(deployment)
    deployment["metadata"]["annotations"][TABLE_DIGEST] = client_variables.table_digest(client, site)
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    already_set = {entry["name"] for entry in container["env"]}
    variables = client_variables.table(client, site)
    container["env"] += [{"name": name, "value": value} for name, value in variables.items() if name not in already_set]
    return deployment


def with_pause(deployment: Object, pause: str) -> Object:
    """Records the client's pause in its Deployment, because the pod that has reported the pause is deleted."""
    deployment = copy.deepcopy(deployment)
    if pause:
        deployment["metadata"]["annotations"][PAUSE] = pause
    return deployment


def pause_of(deployment: Object) -> str:
    return str((deployment["metadata"].get("annotations") or {}).get(PAUSE, ""))


def table_digest_of(deployment: Object) -> str:
    return str((deployment["metadata"].get("annotations") or {}).get(TABLE_DIGEST, ""))


def server_of(deployment: Mapping[str, Any]) -> ServerAddress | None:
    """Returns the server that a Deployment was made for."""
    try:
        url, name = json.loads(deployment["metadata"]["annotations"][SERVER])
    except KeyError, TypeError, ValueError:
        return None
    return ServerAddress(url, name)


def _pod(client: FederatedClient, site: SiteFile, server: ServerAddress) -> Object:
    pods = site.pods
    dataset = site.datasets[client.dataset]
    spec: Object = {
        "restartPolicy": "Always",
        "terminationGracePeriodSeconds": GRACE_SECONDS,
        "containers": [_container(client, site, server)],
        "volumes": _volumes(client, site),
    }
    if pods.image_pull_secrets:
        spec["imagePullSecrets"] = [{"name": name} for name in pods.image_pull_secrets]
    spec |= placement(pods)
    if dataset.service_account_name is not None:
        spec["serviceAccountName"] = dataset.service_account_name
    if dataset.supplemental_groups:
        spec["securityContext"] = {"supplementalGroups": list(dataset.supplemental_groups)}
    return spec


def placement(pods: Pods) -> Object:
    """Returns the fields of a pod's spec that decide on which node, and by which runtime, it runs."""
    spec: Object = {}
    if pods.node_selector:
        spec["nodeSelector"] = dict(pods.node_selector)
    if pods.tolerations:
        spec["tolerations"] = [t.model_dump(by_alias=True, exclude_none=True) for t in pods.tolerations]
    if pods.runtime_class_name is not None:
        spec["runtimeClassName"] = pods.runtime_class_name
    affinity = {name: part for name, part in pods.affinity.model_dump(by_alias=True, mode="json").items() if part}
    if affinity:
        spec["affinity"] = affinity
    if pods.priority_class_name is not None:
        spec["priorityClassName"] = pods.priority_class_name
    return spec


def _container(client: FederatedClient, site: SiteFile, server: ServerAddress) -> Object:
    per_task = effective(client, site.pods)["limits"]
    mounts: list[Object] = [
        {"name": "tls", "mountPath": TLS, "readOnly": True},
        {"name": "state", "mountPath": STATE},
        {"name": "tmp", "mountPath": TMP},
        {"name": "shared", "mountPath": SHARED},
    ]
    dataset = site.datasets[client.dataset]
    return {
        "name": "client",
        "image": client.image,
        "imagePullPolicy": site.pods.image_pull_policy,
        "command": ["umbel"],
        "args": _arguments(client, site, server, data=datasets.data_path(dataset)),
        "env": datasets.environment(dataset, _environment(site, per_task) | client_variables.of_job(client, site)),
        "resources": pod_resources(client, site.pods),
        # The client writes there why it ended. Its log is not used, because the user's code may have written to it.
        "terminationMessagePath": "/dev/termination-log",
        "terminationMessagePolicy": "File",
        "volumeMounts": [*mounts, *datasets.mounts(dataset)],
    }


def _arguments(client: FederatedClient, site: SiteFile, server: ServerAddress, *, data: str | None) -> list[str]:
    tasks = allocation(client, site.pods).tasks
    weight = site.datasets[client.dataset].weight
    options = {
        "--server": server.url,
        "--server-name": server.name,
        "--tls": TLS,
        "--client": as_it_runs(client.client),
        "--silo": client.silo,
        "--dataset": client.dataset,
        **({"--data": data} if data else {}),
        **({"--weight": str(weight)} if weight else {}),
        "--state": STATE,
        **({"--privacy": f"{TLS}/{PRIVACY}"} if client.terms else {}),
        **({"--ranks": str(tasks)} if tasks > 1 else {}),
    }
    # Each option and its value are one word, because a value may begin with a dash.
    words = [f"{option}={value}" for option, value in options.items()]
    return ["client", *words, *eligibility.arguments(site.eligibility), "--pod"]


def _environment(site: SiteFile, limits: Mapping[str, str]) -> dict[str, str]:
    threads = str(whole_cpus(limits))
    thread_limits = dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), threads)
    return {**thread_limits, "HOME": TMP, **site.pods.env}


def _volumes(client: FederatedClient, site: SiteFile) -> list[Object]:
    volumes: list[Object] = [
        {"name": "tls", "secret": {"secretName": secret_name(client), "defaultMode": 0o440}},
        {"name": "state", "persistentVolumeClaim": {"claimName": volume_name(client)}},
        {"name": "tmp", "emptyDir": {"sizeLimit": TMP_SIZE}},
        {"name": "shared", "emptyDir": _shared_memory(effective(client, site.pods)["limits"])},
    ]
    return [*volumes, *datasets.volumes(site.datasets[client.dataset])]


def _shared_memory(limits: Mapping[str, str]) -> Object:
    """Processes exchange tensors through shared memory, such as PyTorch's data loaders. A container has only 64 MiB of
    it by default. What is used counts as memory of the container, so no other limit is needed."""
    return {"medium": "Memory", **({"sizeLimit": limits["memory"]} if "memory" in limits else {})}


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
