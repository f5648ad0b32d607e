"""What the chart's roles for people allow, as a real API server sees it."""

import json

import pytest
from umbel_cluster import charts
from umbel_cluster.api import Api

from .operator_process import until

pytestmark = pytest.mark.api

ROLES = "--show-only=templates/user-roles.yaml"
RBAC = "rbac.authorization.k8s.io"


def test_authors_write_jobs_and_readers_read_them_in_one_namespace(api: Api) -> None:
    def may(
        user: str,
        verb: str,
        namespace: str = "default",
        subresource: str = "",
        kind: str = "federatedjobs",
        **more: str,
    ) -> bool:
        asked = {"group": "umbel.dev", "resource": kind, "subresource": subresource, **more}
        spec = {"user": user, "resourceAttributes": {**asked, "verb": verb, "namespace": namespace}}
        review = json.dumps({"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview", "spec": spec})
        path = "/apis/authorization.k8s.io/v1/subjectaccessreviews"
        return bool(json.loads(api.kubectl("create", "--raw", path, "-f", "-", input=review))["status"]["allowed"])

    roles = json.dumps({"apiVersion": "v1", "kind": "List", "items": charts.rendered(charts.HUB, ROLES)})
    api.kubectl("create", "-f", "-", input=roles)
    try:
        for user in ("reader", "author"):
            api.kubectl("create", "rolebinding", user, f"--clusterrole=umbel-job-{user}", f"--user={user}")
        until(lambda: may("author", "create") and may("reader", "list"), "the bindings")
        assert not may("reader", "create")
        assert not may("author", "create", namespace="kube-system")
        assert not may("author", "patch", subresource="status")
        api.kubectl("create", "clusterrolebinding", "author", "--clusterrole=umbel-silo-reader", "--user=author")
        until(lambda: may("author", "list", "", kind="silos"), "the binding for silos")
        assert not may("author", "patch", "", kind="silos")
        lease = {"kind": "leases", "group": "coordination.k8s.io"}
        assert may("author", "get", "umbel-system", name="umbel-operator", **lease)
        assert not may("author", "get", "umbel-system", name="umbel-agent", **lease)
        assert not may("reader", "get", "umbel-system", name="umbel-operator", **lease)
        assert not may("author", "list", "", kind="federatedclients")
        api.kubectl("create", "clusterrolebinding", "reader", "--clusterrole=umbel-client-reader", "--user=reader")
        until(lambda: may("reader", "list", "", kind="federatedclients"), "the binding for clients")
    finally:
        api.kubectl("delete", "clusterrolebinding", "reader", "author", "--ignore-not-found")
        api.kubectl("delete", "rolebinding", "reader", "author", "--ignore-not-found")
        api.kubectl("delete", "-f", "-", input=roles)


def test_by_default_the_chart_binds_roles_only_to_its_own_accounts() -> None:
    bindings = [obj for obj in charts.rendered(charts.HUB) if obj["kind"].endswith("RoleBinding")]
    assert {subject["kind"] for binding in bindings for subject in binding["subjects"]} == {"ServiceAccount"}


def test_aggregation_is_off_by_default() -> None:
    def aggregated(*values: str) -> set[tuple[str, str]]:
        found = [role["metadata"] for role in charts.rendered(charts.HUB, ROLES, *values)]
        return {(role["name"], label) for role in found for label in role["labels"] if label.startswith(RBAC)}

    assert aggregated() == set()
    assert aggregated("--set=rbac.aggregate=true") == {
        ("umbel-job-author", f"{RBAC}/aggregate-to-{role}") for role in ("admin", "edit")
    }
