"""The charts' value `commonLabels`, which goes on every object that Umbel creates in a cluster. Pure.

A chart gives the labels to its pods in a variable. Commands that run elsewhere find them in an annotation of the
operator's Lease, or of the silo chart's ConfigMap. `kube.Kube` adds them to what it writes.
"""

import json
from collections.abc import Mapping
from typing import Any

VARIABLE = "UMBEL_COMMON_LABELS"
ANNOTATION = "umbel.dev/common-labels"
POD_ANNOTATION = "umbel.dev/common-pod-labels"  # of a server's StatefulSet: those in its pod's template


def from_environment(environment: Mapping[str, str]) -> dict[str, str] | None:
    """Returns None in a process that no chart has started."""
    return _parse(environment[VARIABLE]) if VARIABLE in environment else None


def from_annotation(obj: Mapping[str, Any], name: str = ANNOTATION) -> dict[str, str]:
    return _parse((obj["metadata"].get("annotations") or {}).get(name, "{}"))


def to_text(labels: Mapping[str, str]) -> str:
    return json.dumps(dict(labels), sort_keys=True)


def add_labels(obj: Mapping[str, Any], labels: Mapping[str, str]) -> dict[str, Any]:
    """Returns the object, pod template or merge patch with these labels. Its own labels take precedence."""
    if not labels:
        return dict(obj)
    metadata = obj.get("metadata") or {}
    return {**obj, "metadata": {**metadata, "labels": {**labels, **(metadata.get("labels") or {})}}}


def keep_labels(patch: Mapping[str, Any], obj: Mapping[str, Any]) -> dict[str, Any]:
    """Returns a merge patch for a job's object that repeats its labels, so that the common ones replace none."""
    return add_labels(patch, obj["metadata"].get("labels") or {})


def missing_labels(obj: Mapping[str, Any], labels: Mapping[str, str]) -> dict[str, str]:
    """Returns the labels that an object or pod template lacks, or has with another value."""
    present = obj["metadata"].get("labels") or {}
    return {name: value for name, value in labels.items() if present.get(name) != value}


def _parse(text: str) -> dict[str, str]:
    """Returns no labels for a damaged text, so that an edited annotation cannot stop a reconcile or a command."""
    try:
        labels = json.loads(text)
    except ValueError:
        return {}
    return labels if isinstance(labels, dict) else {}
