"""The chart's admission policy, on a real API server: an author cannot name somebody else as a job's submitter."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from umbel_cluster import charts
from umbel_cluster.api import Api
from umbel_cluster.tools import ClusterError

from umbel_operator.api.names import SUBMITTER

from .operator_process import Operator, install, manifest, until

pytestmark = pytest.mark.api
SILOS = ["told-1", "told-2", "told-3"]


@pytest.fixture
def operator(api: Api, tmp_path: Path) -> Iterator[Operator]:
    install(api, SILOS)
    made = Operator(api.kubeconfig_for("umbel-system", "umbel-operator"), tmp_path, "--submitters-checked")
    yield made
    made.kill()


def accepted(api: Api, user: str, *words: str, given: str | None = None) -> bool:
    try:
        api.kubectl(*([f"--as={user}"] if user else []), *words, input=given)
    except ClusterError as error:
        if f'write {SUBMITTER}: "{user}"' not in str(error):
            raise
        return False
    return True


def submits(api: Api, user: str, named: str | None, name: str = "") -> bool:
    """Without a ``name`` the job is only tried."""
    job = manifest(name or "tried", SILOS)
    job["metadata"]["annotations"] = {SUBMITTER: named} if named else {}
    return accepted(api, user, "create", *([] if name else ["--dry-run=server"]), "-f", "-", given=json.dumps(job))


@contextmanager
def checking(api: Api, level: str) -> Iterator[None]:
    install(api, SILOS)
    shown = ("--show-only=templates/submitters.yaml", "--show-only=templates/user-roles.yaml")
    items = charts.rendered(charts.HUB, *shown, f"--set=submitters={level}")
    objects = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    api.kubectl("create", "-f", "-", input=objects)
    try:
        api.kubectl("create", "rolebinding", "authors", "--clusterrole=umbel-job-author", "--user=ada", "--user=bob")
        until(lambda: "federatedjobs" in api.kubectl("auth", "can-i", "--list", "--as=ada"), "the binding")
        until(lambda: not submits(api, "ada", "bob"), "the policy")
        yield
    finally:
        api.kubectl("delete", "rolebinding", "authors", "--ignore-not-found")
        api.kubectl("delete", "-f", "-", input=objects)


def test_only_the_own_name_is_accepted_and_reaches_the_silos(api: Api, operator: Operator) -> None:
    def patches(user: str, change: dict[str, object]) -> bool:
        return accepted(api, user, "patch", "fj", "signed", "--type=merge", "-p", json.dumps(change))

    def told() -> str:
        return api.kubectl("get", "fc", "-n", "umbel-silo-told-1", "-o", "jsonpath={.items[*].spec.submitter}")

    with checking(api, "Checked"):
        assert submits(api, "ada", None), "a manifest without a name"
        assert submits(api, "", "ada"), "an administrator restores a job"
        operator.start()
        assert submits(api, "ada", "ada", "signed")
        try:
            until(lambda: told() == "ada", "the submitter at the silo", told=operator.log)
            longer = {"spec": {"activeDeadlineSeconds": 700_000}}
            assert not patches("bob", longer)
            assert not patches("bob", {"metadata": {"annotations": {SUBMITTER: "eve"}}})
            assert patches("bob", {"spec": {"suspend": True}, "metadata": {"labels": {"team": "b"}}})
            assert patches("bob", {**longer, "metadata": {"annotations": {SUBMITTER: "bob"}}})
            until(lambda: told() == "bob", "the editor at the silo", told=operator.log)
        finally:
            api.kubectl("delete", "fj", "signed", "--timeout=60s")


def test_a_hub_can_require_a_name(api: Api) -> None:
    with checking(api, "Required"):
        until(lambda: not submits(api, "ada", None), "the stricter policy")
        assert submits(api, "ada", "ada")
