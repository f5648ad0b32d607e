"""The objects that give a silo access to the hub: its Silo, its namespace, and the permissions of its agent there."""

from base64 import b64encode
from typing import Any

from umbel_operator.api import names
from umbel_operator.kube import LEASE, SERVICE_ACCOUNT, SILO, Kube

Object = dict[str, Any]
LABELS = {names.MANAGED_BY: "umbel"}

TOKEN_SECONDS = 86_400

# Everything that the agent calls at the hub: it reads its clients, reports their status, and renews its Lease.
RULES: list[Object] = [
    {"apiGroups": ["umbel.dev"], "resources": ["federatedclients"], "verbs": ["list", "watch"]},
    {"apiGroups": ["umbel.dev"], "resources": ["federatedclients/status"], "verbs": ["patch"]},
    {"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["create"]},
    {
        "apiGroups": ["coordination.k8s.io"],
        "resources": ["leases"],
        "resourceNames": [names.AGENT],
        "verbs": ["patch"],
    },
]
# For a silo that was added by hand, because the join service does not renew its token.
RENEWING: Object = {
    "apiGroups": [""],
    "resources": ["serviceaccounts/token"],
    "resourceNames": [names.AGENT],
    "verbs": ["create"],
}


def silo(name: str) -> Object:
    return {"apiVersion": "umbel.dev/v1alpha1", "kind": "Silo", "metadata": {"name": name}, "spec": {}}


def namespace(name: str, uid: str) -> Object:
    """The namespace belongs to the Silo, so that it is deleted with it."""
    owner = {"apiVersion": "umbel.dev/v1alpha1", "kind": "Silo", "name": name, "uid": uid}
    labels = {**LABELS, names.SILO: name, "pod-security.kubernetes.io/enforce": "restricted"}
    metadata = {"name": names.silo_namespace(name), "labels": labels, "ownerReferences": [owner]}
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}


def agent_access(name: str, *, renews_itself: bool) -> list[Object]:
    metadata = {"name": names.AGENT, "namespace": names.silo_namespace(name), "labels": LABELS}
    group = "rbac.authorization.k8s.io"
    rules = [*RULES, RENEWING] if renews_itself else RULES
    subject = {"kind": "ServiceAccount", "name": names.AGENT, "namespace": names.silo_namespace(name)}
    return [
        {
            "apiVersion": "v1",
            "kind": "ServiceAccount",
            "metadata": metadata,
            "automountServiceAccountToken": False,
        },
        {"apiVersion": f"{group}/v1", "kind": "Role", "metadata": metadata, "rules": rules},
        {
            "apiVersion": f"{group}/v1",
            "kind": "RoleBinding",
            "metadata": metadata,
            "roleRef": {"apiGroup": group, "kind": "Role", "name": names.AGENT},
            "subjects": [subject],
        },
    ]


async def make(kube: Kube, name: str, *, manager: str, renews_itself: bool) -> Object:
    """Makes the Silo and everything that its agent needs at the hub, unless it exists. Returns the Silo. Raises
    ApiError."""
    made = await make_silo(kube, name, manager=manager)
    await make_account(kube, name, manager=manager, renews_itself=renews_itself)
    return made


async def make_silo(kube: Kube, name: str, *, manager: str) -> Object:
    """Makes the Silo and its namespace, and returns the Silo."""
    wanted = silo(name)
    if common := await kube.labels_to_add():  # a Silo from Git keeps its own values of these labels
        own = await kube.labels(SILO, name) or {}
        wanted["metadata"]["labels"] = {label: own[label] for label in common if label in own}
    made = await kube.apply(wanted, manager=manager)
    await kube.apply(namespace(name, made["metadata"]["uid"]), manager=manager)
    return made


async def make_account(kube: Kube, name: str, *, manager: str, renews_itself: bool) -> None:
    for obj in agent_access(name, renews_itself=renews_itself):
        await kube.apply(obj, manager=manager)
    if await kube.labels_to_add():  # the agent does not know the hub's labels, so it finds its Lease already labeled
        metadata = {"name": names.AGENT, "namespace": names.silo_namespace(name)}
        await kube.apply({"apiVersion": LEASE.api_version, "kind": LEASE.kind, "metadata": metadata}, manager=manager)


async def request_token(kube: Kube, namespace: str) -> str:
    """Returns a token for the agent's account in a silo's namespace, which is valid for 24 hours. Raises ApiError."""
    request = {
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenRequest",
        "spec": {"expirationSeconds": TOKEN_SECONDS},
    }
    path = SERVICE_ACCOUNT.path(namespace, names.AGENT) + "/token"
    return str((await kube.request("POST", path, body=request))["status"]["token"])


def kubeconfig(name: str, server: str, authorities: str | None, token: str) -> Object:
    """Returns the kubeconfig for the silo's administrator."""
    cluster: Object = {"server": server}
    if authorities:
        cluster["certificate-authority-data"] = b64encode(authorities.encode()).decode()
    context = {"cluster": "hub", "user": names.AGENT, "namespace": names.silo_namespace(name)}
    return {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "hub", "cluster": cluster}],
        "users": [{"name": names.AGENT, "user": {"token": token}}],
        "contexts": [{"name": "hub", "context": context}],
        "current-context": "hub",
    }
