"""Puts the site file's Kueue labels on a client's Deployment. Pure.

Kueue reads the queue from the Deployment's own labels, and copies it over the pod template's. A Deployment without the
label gets the LocalQueue named ``default``, if there is one. Kueue also rejects a change of these labels while a pod is
ready, and the queue's removal at any time. So a Deployment keeps the labels with which it was created.
"""

import copy
from collections.abc import Mapping

from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.values.plan import Object

PREFIX = "kueue.x-k8s.io/"
SITE_LABELS = "umbel.dev/kueue-labels"  # an annotation that tells the site file's labels from those that Kueue adds


def site_labels(site: SiteFile) -> dict[str, str]:
    return {name: value for name, value in site.pods.labels.items() if name.startswith(PREFIX)}


def applied_labels(deployment: Object) -> dict[str, str]:
    """Returns the Kueue labels that the agent has put on a Deployment."""
    metadata = deployment["metadata"]
    names = (metadata.get("annotations") or {}).get(SITE_LABELS, "").split(",")
    return {name: value for name, value in metadata.get("labels", {}).items() if name in names}


def with_labels(deployment: Object, labels: Mapping[str, str]) -> Object:
    """Adds the labels outside the digest, so that they restart no client that an earlier version has started."""
    labeled = copy.deepcopy(dict(deployment))
    if labels:
        labeled["metadata"]["labels"] |= labels
        labeled["metadata"]["annotations"][SITE_LABELS] = ",".join(sorted(labels))
    return labeled
