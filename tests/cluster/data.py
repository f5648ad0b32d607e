"""The volumes of data sets."""

import json

from umbel_cluster.cluster import Cluster


def keep_data(cluster: Cluster, silo: str, name: str, path: str, text: str) -> None:
    """Creates a volume in the silo. Its file is writable by everybody, so only the mount protects them."""
    folder = cluster.folder / "volumes" / name
    (folder / path).parent.mkdir(parents=True)
    (folder / path).write_text(text)
    (folder / path).chmod(0o666)
    shared = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
    here = {"key": "kubernetes.io/hostname", "operator": "In", "values": [cluster.node]}
    local = {"local": {"path": str(folder)}, "persistentVolumeReclaimPolicy": "Retain"}
    affinity = {"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}}}
    volume = {**shared, **local, **affinity, "capacity": {"storage": "1Mi"}}
    claim = {**shared, "volumeName": name, "resources": {"requests": {"storage": "1Mi"}}}
    for kind, spec, where in (("PersistentVolume", volume, {}), ("PersistentVolumeClaim", claim, {"namespace": silo})):
        body = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name, **where}, "spec": spec}
        cluster.kubectl("apply", "-f", "-", input=json.dumps(body))
