"""Stops the Deployment of the operator or of an agent before its release is uninstalled."""

from umbel_operator.kube import DEPLOYMENT, ApiError, Kube


async def scale_down(api: Kube, deployment: str, namespace: str) -> bool:
    """Scales the Deployment to zero, and returns whether it exists. Gives up the ownership of the field afterwards.
    Otherwise a rollback after a failed uninstallation would find a conflict. Raises ApiError."""
    while found := await api.patch(DEPLOYMENT, deployment, namespace, {"spec": {"replicas": 0}}):
        meta = found["metadata"]
        owners = meta.get("managedFields") or []
        others = [owner for owner in owners if owner["fieldsV1"] != {"f:spec": {"f:replicas": {}}}]
        if others == owners:
            return True
        body = {"metadata": {"managedFields": others, "resourceVersion": meta["resourceVersion"]}}
        try:
            await api.patch(DEPLOYMENT, deployment, namespace, body)
        except ApiError as error:
            if error.status != 409:
                raise
    return False
