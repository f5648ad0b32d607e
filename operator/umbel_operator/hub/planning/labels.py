"""Puts the hub's common labels, or the job's own values of `jobLabels`, on a job's objects. Pure.

The labels are added after an object's digest has been computed. The digest also tells whether an object can be trusted
and which release has made it, and that must not depend on the labels. Annotations note the labels that were written.
"""

from collections.abc import Mapping
from typing import Any

from umbel_operator.api import pod_defaults
from umbel_operator.api.common_labels import ANNOTATION, POD_ANNOTATION, add_labels, from_annotation, to_text
from umbel_operator.hub.observed import Object
from umbel_operator.hub.planning.view import JobView


def has_common_labels(view: JobView, live: Object) -> bool:
    """Whether the object was written with the labels that it should have now."""
    wanted = _labels_by_annotation(view, live["kind"], live)
    return all(from_annotation(live, name) == labels for name, labels in wanted.items())


def add_common_labels(view: JobView, obj: Object, live: Object | None) -> dict[str, Any]:
    """Returns the stamped object ``obj`` with its labels, and with the annotations that note them."""
    wanted = _labels_by_annotation(view, obj["kind"], live)
    annotations = dict(obj["metadata"]["annotations"])
    for name, labels in wanted.items():
        # An outdated note is overwritten, because an apply does not remove what the object was created with.
        if labels or (live is not None and from_annotation(live, name)):
            annotations[name] = to_text(labels)
    labelled = add_labels({**obj, "metadata": {**obj["metadata"], "annotations": annotations}}, wanted[ANNOTATION])
    if POD_ANNOTATION in wanted:
        labelled["spec"] = {**obj["spec"], "template": add_labels(obj["spec"]["template"], wanted[POD_ANNOTATION])}
        return _with_pod_defaults(view, labelled, live)
    return labelled


def _with_pod_defaults(view: JobView, stateful_set: Object, live: Object | None) -> dict[str, Any]:
    """A server that an earlier version has started gets the defaults only at its next start."""
    marker = pod_defaults.CURRENT
    if live is not None and _has_pod(view):
        marker = live["metadata"].get("annotations", {}).get(pod_defaults.MARKER, "")
    if not marker:
        return dict(stateful_set)
    metadata = stateful_set["metadata"]
    marked = {**metadata, "annotations": {**metadata["annotations"], pod_defaults.MARKER: marker}}
    complete = pod_defaults.add_to_template({**stateful_set, "metadata": marked})
    if marker != pod_defaults.CURRENT:  # compat(0.11): a pod of that hub has only the labels and annotations
        complete["spec"]["template"]["spec"] = stateful_set["spec"]["template"]["spec"]
    return complete


def _has_pod(view: JobView) -> bool:
    pod = view.observed.pod
    return pod is not None and "deletionTimestamp" not in pod["metadata"]


def _labels_by_annotation(view: JobView, kind: str, live: Object | None) -> dict[str, Mapping[str, str]]:
    """A change of the pod's template would restart the server. So while its pod exists, the template's labels stay."""
    if kind == "FederatedClient":  # which is in the silo's namespace
        return {ANNOTATION: view.settings.common_labels}
    labels = view.settings.labels_for(view.obj)
    if kind != "StatefulSet":
        return {ANNOTATION: labels}
    if live is not None and _has_pod(view):
        return {ANNOTATION: labels, POD_ANNOTATION: from_annotation(live, POD_ANNOTATION)}
    return {ANNOTATION: labels, POD_ANNOTATION: labels}
