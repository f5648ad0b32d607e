"""Tells the charts' uninstall hooks whether Helm is really removing their release.

To kustomize, and after `helm template`, a hook is an ordinary Job that runs as soon as it is applied.
"""

from umbel_operator.kube import SECRET, Kube


async def reason_to_stay(kube: Kube, namespace: str, release: str) -> str:
    """Returns why nothing may be removed; "" if Helm is uninstalling the release, or if none is named.

    Helm keeps one Secret for each revision, and labels the newest before it starts a hook. An older one may still have
    that label from an uninstallation that was rolled back. Raises ApiError.
    """
    if not release:
        return ""
    records = await kube.list(SECRET, namespace, selector=f"owner=helm,name={release}", metadata_only=True)
    labels = (record["metadata"]["labels"] for record in records)
    newest: dict[str, str] = max(labels, key=lambda revision: int(revision.get("version", 0)), default={})
    if newest.get("status") == "uninstalling":
        return ""
    return (
        f"nothing was removed, because Helm is not uninstalling a release {release} in namespace {namespace}; "
        "see docs/hub/gitops.md"
    )
