"""Reads what a pod's containers get from the API server: the files of their volumes, and their variables."""

from base64 import b64decode
from pathlib import Path

from umbel_cluster.rest import Client

from .container import Object


class NotAvailable(Exception):
    """Something that the pod needs is not there yet."""


def get(client: Client, pod: Object, kind: str, name: str) -> Object:
    found = client.find(f"/api/v1/namespaces/{pod['metadata']['namespace']}/{kind}/{name}")
    if found is None:
        raise NotAvailable(f"{kind}/{name}")
    return found


def _data(client: Client, pod: Object, kind: str, source: Object) -> dict[str, bytes]:
    """Returns the content of the Secret or ConfigMap that ``source`` refers to."""
    try:
        stored = get(client, pod, kind, source.get("secretName") or source["name"]).get("data") or {}
    except NotAvailable:
        if source.get("optional"):
            return {}
        raise
    data = {key: b64decode(text) if kind == "secrets" else text.encode() for key, text in stored.items()}
    return {item["path"]: data[item["key"]] for item in source["items"]} if source.get("items") else data


def _field(pod: Object, reference: Object) -> str:
    section, key = reference["fieldRef"]["fieldPath"].split(".")
    return str(pod[section][key])


def _token(client: Client, pod: Object) -> bytes:
    meta = pod["metadata"]
    account = f"/api/v1/namespaces/{meta['namespace']}/serviceaccounts/{pod['spec']['serviceAccountName']}"
    bound = {"apiVersion": "v1", "kind": "Pod", "name": meta["name"], "uid": meta["uid"]}
    request = {"spec": {"boundObjectRef": bound, "expirationSeconds": 86400}}
    status, answer = client.request("POST", f"{account}/token", request)
    if status != 201:
        raise NotAvailable(f"a token of {account}")
    return str(answer["status"]["token"]).encode()


def write_volume(client: Client, pod: Object, volume: Object, folder: Path) -> None:
    """Creates or updates the folder of any volume but a claim. Raises NotAvailable."""
    files: dict[str, bytes] = {}
    for source in volume.get("projected", {}).get("sources", [volume]):
        if "secret" in source:
            files |= _data(client, pod, "secrets", source["secret"])
        elif "configMap" in source:
            files |= _data(client, pod, "configmaps", source["configMap"])
        elif "downwardAPI" in source:
            files |= {item["path"]: _field(pod, item).encode() for item in source["downwardAPI"]["items"]}
        elif "serviceAccountToken" in source and not (folder / source["serviceAccountToken"]["path"]).exists():
            files[source["serviceAccountToken"]["path"]] = _token(client, pod)
    folder.mkdir(parents=True, exist_ok=True)
    for name, content in files.items():
        if not (folder / name).exists() or (folder / name).read_bytes() != content:
            (folder / "..new").write_bytes(content)
            (folder / "..new").replace(folder / name)


def variables(client: Client, pod: Object, container: Object) -> dict[str, str]:
    """Raises NotAvailable."""
    found: dict[str, str] = {}
    for source in container.get("envFrom", ()):
        found |= {key: value.decode() for key, value in _data(client, pod, "secrets", source["secretRef"]).items()}
    for entry in container.get("env", ()):
        source = entry.get("valueFrom", {})
        if secret := source.get("secretKeyRef"):
            found[entry["name"]] = _data(client, pod, "secrets", secret)[secret["key"]].decode()
        else:
            found[entry["name"]] = _field(pod, source) if source else entry.get("value", "")
    return found
