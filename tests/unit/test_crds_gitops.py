"""What GitOps tools need from the CustomResourceDefinitions."""

import json
import re

import pytest
from unit.crd_schemas import crd_nodes, definition, schema

NAMES = ("federatedjobs", "federatedclients", "silos")
ANNOTATION_BYTES = 262_144  # Kubernetes' limit for all annotations of an object together


@pytest.mark.parametrize("name", NAMES)
def test_client_side_apply_has_room_to_spare(name: str) -> None:
    """`kubectl apply` and Argo CD store the whole object in an annotation, as JSON in which Go escapes <, > and &."""
    text = json.dumps(definition(name), separators=(",", ":"), ensure_ascii=False)
    assert len(re.sub("[<>&]", r"\\u0000", text).encode()) < 0.85 * ANNOTATION_BYTES


def test_only_the_steps_of_an_analysis_have_defaults_inside_an_atomic_list() -> None:
    """Argo CD reports such defaults as a difference, unless the Application has `ServerSideDiff=true`.

    Those of the steps have to stay. Stored jobs have them, so applying the same manifest without them would be an
    edit of an immutable field, unless hack/crd/stored_defaults.py allows for it.
    """
    found = [
        path
        for name in NAMES
        for path, node in crd_nodes(schema(name), "")
        if "items" in node
        and node.get("x-kubernetes-list-type", "atomic") == "atomic"
        and any("default" in inner for _, inner in crd_nodes(node["items"], ""))
    ]
    assert found == ["spec.analysis.steps"]
