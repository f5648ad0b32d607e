"""Stands in for a cloud's CSI driver. A disk is a folder, and Kubernetes' own controller decides where it attaches."""

from umbel_cluster.rest import Client
from umbel_cluster.volumes import CLAIMS, VOLUMES

from .container import Object

STORAGE = "/apis/storage.k8s.io/v1"
BLOCK = "block.umbel.dev"  # the default StorageClass; its volumes attach to one node at a time
SHARED = "shared.umbel.dev"  # its volumes attach to no node, like those of NFS


def install(client: Client) -> None:
    """Creates both drivers, each with a StorageClass of the same name."""
    for driver in (BLOCK, SHARED):
        meta = {"name": driver}
        client.request("POST", f"{STORAGE}/csidrivers", {"metadata": meta, "spec": {"attachRequired": driver == BLOCK}})
        default = {"storageclass.kubernetes.io/is-default-class": str(driver == BLOCK).lower()}
        kind = {"provisioner": driver, "volumeBindingMode": "WaitForFirstConsumer"}
        client.request("POST", f"{STORAGE}/storageclasses", {"metadata": meta | {"annotations": default}, **kind})


def volume_name(claim: Object) -> str:
    """Returns the name of the claim's volume, even before it is provisioned."""
    return str(claim["spec"].get("volumeName") or f"pvc-{claim['metadata']['uid']}")


def attachment(claim: Object) -> str | None:
    """Returns the name of the claim's volume in a node's status, or None if it attaches to no node."""
    is_block = claim["spec"]["storageClassName"] == BLOCK
    return f"kubernetes.io/csi/{BLOCK}^{volume_name(claim)}" if is_block else None


def reconcile(client: Client) -> None:
    """Provisions the claims whose pods have a node, and confirms the attachments that the controller has requested."""
    for claim in client.listed(CLAIMS):
        meta = claim["metadata"]
        if "volume.kubernetes.io/selected-node" in meta.get("annotations", {}) and not claim["spec"].get("volumeName"):
            client.request("POST", VOLUMES, _volume(claim))
    for requested in client.listed(f"{STORAGE}/volumeattachments"):
        if not requested["status"]["attached"]:
            path = f"{STORAGE}/volumeattachments/{requested['metadata']['name']}/status"
            client.request("PATCH", path, {"status": {"attached": True}})


def _volume(claim: Object) -> Object:
    spec = claim["spec"]
    return {
        "metadata": {"name": volume_name(claim)},
        "spec": {
            "capacity": spec["resources"]["requests"],
            "accessModes": spec["accessModes"],
            "storageClassName": spec["storageClassName"],
            "persistentVolumeReclaimPolicy": "Retain",
            "claimRef": {key: claim["metadata"][key] for key in ("namespace", "name", "uid")},
            "csi": {"driver": spec["storageClassName"], "volumeHandle": volume_name(claim)},
        },
    }
