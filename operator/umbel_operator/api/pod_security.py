"""The template of every pod that Umbel's programs make: servers, clients, and the pods that read their volumes.

It meets Pod Security `restricted`, for the user of the client image.
"""

from collections.abc import Mapping
from typing import Any

USER = 65532


def template(metadata: Mapping[str, Any], spec: Mapping[str, Any], *, fixed_user: bool = True) -> dict[str, Any]:
    """Returns a pod's metadata and spec, completed with the settings that all pods share.

    Args:
        spec: The settings that are specific to this pod. Its `securityContext` is added to the shared one.
    """
    return {
        "metadata": dict(metadata),
        "spec": {
            **spec,
            "automountServiceAccountToken": False,
            "enableServiceLinks": False,
            "securityContext": {**spec.get("securityContext", {}), **pod(fixed_user=fixed_user)},
            "containers": [{**each, "securityContext": container()} for each in spec["containers"]],
        },
    }


def pod(*, fixed_user: bool = True) -> dict[str, Any]:
    """Returns a pod's securityContext.

    Args:
        fixed_user: False if the cluster chooses the user and groups for each namespace and refuses others, as OpenShift
            does. In both cases the pod's group owns its volumes.
    """
    user_and_groups = {"runAsUser": USER, "runAsGroup": USER, "fsGroup": USER} if fixed_user else {}
    return {
        "runAsNonRoot": True,
        **user_and_groups,
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": {"type": "RuntimeDefault"},
    }


def container() -> dict[str, Any]:
    """Returns a container's securityContext."""
    return {
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "capabilities": {"drop": ["ALL"]},
    }
