"""Keeps a client from starting while a `subPath` of its data does not exist. Pure.

The kubelet creates a missing `subPath` as a folder, even for a read-only mount. So an init container first looks at the
volume without a `subPath`. It sees the whole volume, which a job must not; that is why it runs the agent's own image.
"""

import copy
import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from umbel_operator.api import pod_security
from umbel_operator.api.conditions import PULL_ERRORS

Object = dict[str, Any]

VARIABLE = "UMBEL_AGENT_IMAGE"  # set by the chart, as JSON
CONTAINER = "check-paths"
MISSING = 3  # its exit code
VOLUMES = "/volumes"
# Other errors pass: the pod's user may be allowed to read a folder, but not the folders above it.
PROGRAM = f"""
import os, sys
for place, claim, path in zip(*3 * [iter(sys.argv[1:])]):
    try:
        os.lstat(os.path.join(place, path))
    except (FileNotFoundError, NotADirectoryError):
        print(f"PersistentVolumeClaim {{claim}} has no {{path}}; correct subPath in the site file, or add the data")
        sys.exit({MISSING})
    except OSError:
        pass
"""


@dataclass(frozen=True, slots=True)
class AgentImage:
    """The image that the agent itself runs, and how it is pulled."""

    name: str
    pull_policy: str = "IfNotPresent"
    pull_secrets: tuple[str, ...] = ()

    @classmethod
    def of(cls, environment: Mapping[str, str]) -> AgentImage | None:
        """Returns None for an agent that the chart has not started."""
        if not environment.get(VARIABLE):
            return None
        image = json.loads(environment[VARIABLE])
        return cls(image["name"], image["pullPolicy"], tuple(secret["name"] for secret in image["pullSecrets"] or ()))


def with_path_check(deployment: Object, image: AgentImage | None) -> Object:
    """Adds the init container to a client's Deployment if it reads a part of a claim. This is not part of the digest,
    so that an upgrade of the agent restarts no client."""
    deployment = copy.deepcopy(deployment)
    pod = deployment["spec"]["template"]["spec"]
    (client,) = pod["containers"]
    claims = {
        volume["name"]: volume["persistentVolumeClaim"]["claimName"]
        for volume in pod["volumes"]
        if "persistentVolumeClaim" in volume
    }
    read = (mount for mount in client["volumeMounts"] if mount["name"] in claims and mount.get("readOnly"))
    parts = sorted({(mount["name"], mount["subPath"]) for mount in read if "subPath" in mount})
    if image is None or not parts:
        return deployment
    pod["initContainers"] = [
        {
            "name": CONTAINER,
            "image": image.name,
            "imagePullPolicy": image.pull_policy,
            "command": ["python3", "-I", "-c", PROGRAM],
            "args": [word for volume, path in parts for word in (f"{VOLUMES}/{volume}", claims[volume], path)],
            # The client's own amounts satisfy every quota and LimitRange that the client does, and add nothing to it.
            "resources": {
                group: {name: amount for name, amount in amounts.items() if "/" not in name}
                for group, amounts in client["resources"].items()
            },
            "securityContext": pod_security.container(),
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "volumeMounts": [
                {"name": volume, "mountPath": f"{VOLUMES}/{volume}", "readOnly": True} for volume in dict(parts)
            ],
        }
    ]
    secrets = [*(secret["name"] for secret in pod.get("imagePullSecrets", ())), *image.pull_secrets]
    if secrets:
        pod["imagePullSecrets"] = [{"name": name} for name in dict.fromkeys(secrets)]
    return deployment


def needs_other_image(wanted: Object, existing: Object, pods: Iterable[Object]) -> bool:
    """Whether a pod of ``existing`` cannot pull the check's image, and ``wanted`` pulls it another way."""
    checks = (container for pod in pods for container in pod.get("status", {}).get("initContainerStatuses", ()))
    reasons = (
        check.get("state", {}).get("waiting", {}).get("reason") for check in checks if check["name"] == CONTAINER
    )
    return any(reason in PULL_ERRORS for reason in reasons) and _how_pulled(wanted) != _how_pulled(existing)


def _how_pulled(deployment: Object) -> tuple[object, ...]:
    pod = deployment["spec"]["template"]["spec"]
    images = [
        (container["image"], container["imagePullPolicy"])
        for container in pod.get("initContainers", ())
        if container["name"] == CONTAINER
    ]
    return images, pod.get("imagePullSecrets") or []
