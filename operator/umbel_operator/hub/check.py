"""Checks whether a hub works, for `helm test` and `umbel hub check`. Changes nothing."""

from collections.abc import AsyncIterator
from functools import partial

from umbel_operator.api.conditions import seconds
from umbel_operator.api.joining import is_cluster_name, is_entrance, parse_ip
from umbel_operator.hub.entrance.certificate import OWNER as ENTRANCE_SERVICE
from umbel_operator.hub.join import address
from umbel_operator.hub.planning.participants import named
from umbel_operator.hub.unsupported import check_versions
from umbel_operator.kube import (
    CONFIG_MAP,
    FEDERATED_CLIENT,
    FEDERATED_JOB,
    LEASE,
    SERVICE,
    SILO,
    UMBEL,
    ApiError,
    Kind,
    Kube,
    Object,
)
from umbel_operator.service.health import DEAF_SECONDS, HEARTBEAT
from umbel_operator.tunnel import dial, protocol

STORAGE_CLASS = Kind("storage.k8s.io/v1", "StorageClass", "storageclasses", namespaced=False)
IS_DEFAULT = ("storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class")
CSI_DRIVER = Kind("storage.k8s.io/v1", "CSIDriver", "csidrivers", namespaced=False)
VOLUME = Kind("v1", "PersistentVolume", "persistentvolumes", namespaced=False)
NO_PROVISIONER = "kubernetes.io/no-provisioner"
# Kubernetes no longer has these provisioners, and passes their claims to a CSI driver that may not be installed.
MIGRATED_PROVISIONERS = {
    "kubernetes.io/aws-ebs": "ebs.csi.aws.com",
    "kubernetes.io/azure-disk": "disk.csi.azure.com",
    "kubernetes.io/azure-file": "file.csi.azure.com",
    "kubernetes.io/cinder": "cinder.csi.openstack.org",
    "kubernetes.io/gce-pd": "pd.csi.storage.gke.io",
    "kubernetes.io/vsphere-volume": "csi.vsphere.vmware.com",
}
JOB: Object = {
    "apiVersion": UMBEL,
    "kind": "FederatedJob",
    "metadata": {"name": "umbel-hub-check"},
    "spec": {
        "app": {"image": "registry.local/none", "client": "client:app"},
        "rounds": {"total": 3},
        "silos": [{"name": f"silo-{number}", "dataset": "none"} for number in (1, 2, 3)],
    },
}


class NotChecked(str):
    """A result that is neither good nor a fault."""

    __slots__ = ()


async def check(kube: Kube, namespace: str) -> AsyncIterator[tuple[str, str]]:
    """Yields what was checked, and its fault or ""."""
    yield "the kinds of the API", await _kinds(kube)
    yield "a job that is right", await _accepts(kube, namespace)
    yield "a job that is wrong", await _refuses(kube, namespace)
    yield "the operator's heartbeat", await _alive(kube, namespace)


async def check_from_outside(kube: Kube, namespace: str) -> AsyncIterator[tuple[str, str]]:
    """Like `check`, for what takes an administrator's rights, or a place outside the cluster."""
    for subject, find_fault in (
        ("a default StorageClass", partial(_storage_fault, kube)),
        ("the entrance, from this machine", partial(_entrance_fault, kube, namespace)),
        ("the versions of agents and jobs", partial(_versions_fault, kube, namespace)),
    ):
        try:
            yield subject, await find_fault()
        except ApiError as error:
            if error.status == 403:
                yield subject, NotChecked("not checked, permission denied; run this as an administrator of the cluster")
            else:
                yield subject, f"cannot be read: {error}"


async def _versions_fault(kube: Kube, namespace: str) -> str:
    """Raises ApiError."""
    report = await check_versions(kube, namespace, await kube.list(SILO), await kube.list(FEDERATED_JOB))
    unknown = [f"not checked for lack of a server's log: {named(report.unknown)}"] if report.unknown else []
    text = "; ".join(filter(None, [*report.mismatches, *unknown, report.hub_fault]))
    return text if report.mismatches else NotChecked(text)


async def _storage_fault(kube: Kube) -> str:
    """A job's server keeps its checkpoints on a claim. Raises ApiError."""
    classes = await kube.list(STORAGE_CLASS, None)
    defaults = [
        entry for entry in classes if "true" in map((entry["metadata"].get("annotations") or {}).get, IS_DEFAULT)
    ]
    if defaults:  # Kubernetes uses the newest
        return await _provisioner_fault(kube, max(defaults, key=lambda entry: entry["metadata"]["creationTimestamp"]))
    fault = "there is none, so a job that names no StorageClass waits for its volume"
    if not classes:
        return f"{fault}; install a volume provisioner, and make its class the default"
    names = ", ".join(entry["metadata"]["name"] for entry in classes)
    return f"{fault}; choose one of {names}, and run: kubectl annotate --overwrite sc NAME {IS_DEFAULT[0]}=true"


async def _provisioner_fault(kube: Kube, storage_class: Object) -> str:
    """Returns why a claim of this class may get no volume, or "". Raises ApiError."""
    name = storage_class["metadata"]["name"]
    provisioner = storage_class["provisioner"]
    driver = MIGRATED_PROVISIONERS.get(provisioner, provisioner)
    if any(entry["metadata"]["name"] == driver for entry in await kube.list(CSI_DRIVER, None)):
        return ""
    if driver in MIGRATED_PROVISIONERS.values():
        return f"{name} needs the CSI driver {driver}, so a job waits for its volume; install that driver"
    volumes = [entry for entry in await kube.list(VOLUME, None) if entry["spec"].get("storageClassName") == name]
    if provisioner == NO_PROVISIONER:
        if any((volume.get("status") or {}).get("phase") == "Available" for volume in volumes):
            return ""
        return f"{name} has no provisioner and no available volume; create a PersistentVolume for each job"
    # Other provisioners need not register, so only their volumes show that they run.
    if volumes:
        return ""
    return NotChecked(
        f"not checked, since {name} has no CSI driver and no volume yet; make sure that {provisioner} is installed"
    )


async def _entrance_fault(kube: Kube, namespace: str) -> str:
    """Opens a tunnel to the join service, as an invited silo does. Raises ApiError."""
    published = (await kube.get(CONFIG_MAP, address.NAME, namespace) or {}).get("data") or {}
    if not is_entrance(published.get(address.URL, "")):
        return NotChecked(
            "not checked, since this hub has none; for silos outside its cluster, set the chart's entrance.url"
        )
    entrance = dial.Entrance(published[address.URL], published[address.AUTHORITIES])
    host, _ = entrance.address
    if is_cluster_name(host):
        return NotChecked(
            f"not checked, since only pods know the name {host}; for other silos, change the chart's entrance.url"
        )
    try:
        async with dial.dial(entrance, protocol.JOIN):
            return ""
    except dial.TunnelError as error:
        service = await kube.get(SERVICE, ENTRANCE_SERVICE, namespace)
        return f"fails at the step '{error.hop}': {error.fault}{_describe_load_balancer(service, host)}"


def _describe_load_balancer(service: Object | None, host: str) -> str:
    """Returns a sentence if the entrance's load balancer does not have the address ``host``, or else ""."""
    if service is None or service["spec"].get("type") != "LoadBalancer":
        return ""
    assigned = ((service.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ()
    addresses = [entry.get("ip") or entry.get("hostname") or "" for entry in assigned]
    subject = f". The Service {ENTRANCE_SERVICE}"
    if not addresses:
        return f"{subject} has no address yet; wait, or install a controller for load balancers, such as MetalLB"
    if parse_ip(host) is not None and parse_ip(host) in map(parse_ip, addresses):
        return ""
    return f"{subject} has the address {', '.join(addresses)}, to which the chart's entrance.url must point"


async def _kinds(kube: Kube) -> str:
    try:
        served = await kube.request("GET", f"/apis/{UMBEL}")
    except ApiError as error:
        if error.status != 404:
            return f"cannot be read: {error}"
        return f"{UMBEL} is not served; install the CustomResourceDefinitions: crds.enabled, or crds/"
    found = {resource["name"] for resource in served["resources"]}
    missing = [kind.plural for kind in (FEDERATED_JOB, FEDERATED_CLIENT, SILO) if kind.plural not in found]
    return f"{', '.join(missing)} are not served; apply all of crds/" if missing else ""


async def _accepts(kube: Kube, namespace: str) -> str:
    try:
        await _try(kube, namespace, JOB)
    except ApiError as error:
        return f"was refused: {error}"
    return ""


async def _refuses(kube: Kube, namespace: str) -> str:
    wrong = {**JOB, "spec": {**JOB["spec"], "rounds": {"total": -1}}}
    try:
        await _try(kube, namespace, wrong)
    except ApiError as error:
        return "" if error.status == 422 else f"was refused for another reason: {error}"
    return "was accepted: the CustomResourceDefinitions do not match this version"


async def _try(kube: Kube, namespace: str, job: Object) -> None:
    path = FEDERATED_JOB.path(namespace)
    await kube.request("POST", path, body=job, params={"dryRun": "All", "fieldValidation": "Strict"})


async def _alive(kube: Kube, namespace: str) -> str:
    try:
        lease = await kube.get(LEASE, HEARTBEAT, namespace)
    except ApiError as error:
        return f"cannot be read: {error}"
    renewed = ((lease or {}).get("spec") or {}).get("renewTime")
    if not renewed:
        return f"not found: no operator has run in namespace {namespace}; check the operator's log"
    silent = kube.now() - seconds(renewed)
    return f"was {silent:.0f} s ago; check the operator's log" if silent > DEAF_SECONDS else ""
