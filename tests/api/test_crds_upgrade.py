"""A job in which the definition of 0.10.0 has stored its defaults can be applied again under today's definition.

The definitions get a group of their own, because the other tests on this API server need today's all the time.
"""

import json
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from api.crds import CRDS, job
from api.specs import NOISE
from process.harness import wait_for
from umbel_cluster.api import Api
from umbel_cluster.tools import ClusterError

from umbel.job import parse, resolve
from umbel.manifest.migration import migrate
from umbel_operator.hub.manifests.common import resolved_manifest

pytestmark = pytest.mark.api

GROUP = "upgraded.umbel.dev"
KIND = f"federatedjobs.{GROUP}"
SHARED_NAMES = ("    shortNames:", "    categories:")  # which would make `kubectl get fj` ambiguous
GLM = {"formula": "y ~ x", "weights": "w"}
COLUMNS = {name: {"label": name} for name in "xyw"}


def analysis(**glm: Any) -> dict[str, Any]:
    return {"analysis": {"columns": COLUMNS, "steps": [{"describe": {}}, {"glm": GLM | glm}]}}


JOBS: dict[str, dict[str, Any]] = {
    "bare": {},
    "metrics": {"metrics": [{"name": "recall"}], "rounds": {"graceSeconds": 30}},
    "noise": {"privacy": {"differentialPrivacy": NOISE}},
    "trials": {"results": {"compareWith": ["Alone"]}},
    "analysis": {"app": {"image": "a"}, **analysis()},
}
CLIENT, SERVER = ("apply",), ("apply", "--server-side")
# The command that has created a job, and the one that writes it again.
WAYS = {
    "client": (CLIENT, CLIENT),
    "server": (SERVER, SERVER),
    "switched": (CLIENT, (*SERVER, "--force-conflicts")),  # as Flux and Argo CD take a job over
    "replaced": (("create",), ("replace",)),
}


@dataclass(frozen=True)
class Jobs:
    api: Api
    folder: Path

    def define(self, text: str) -> None:
        text = text.replace("group: umbel.dev", f"group: {GROUP}").replace("federatedjobs.umbel.dev", KIND)
        file = self.folder / "definition.yaml"
        file.write_text("".join(line for line in text.splitlines(True) if not line.startswith(SHARED_NAMES)))
        self.api.kubectl(*SERVER, "--force-conflicts", "-f", str(file))
        self.api.await_definitions("-f", str(file))

    def write(self, command: tuple[str, ...], *manifests: dict[str, Any]) -> list[dict[str, Any]]:
        items = [{**manifest, "apiVersion": f"{GROUP}/v1alpha1"} for manifest in manifests]
        file = self.folder / "jobs.json"
        file.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
        output = self.api.kubectl(*command, "-f", str(file), "-o", "json")
        printed = [json.loads(text) for text in re.findall(r"^\{$.*?^\}$", output, re.MULTILINE | re.DOTALL)]
        return [item for each in printed for item in each.get("items", [each])]  # only apply prints one List

    def accepts(self, manifest: dict[str, Any]) -> bool:
        try:
            return bool(self.write(("create", "--dry-run=server"), manifest))
        except ClusterError:
            return False

    def begin(self, name: str, defaults: str) -> None:
        patch = json.dumps({"status": {"defaults": defaults}})
        self.api.kubectl("patch", KIND, name, "--subresource=status", "--type=merge", "-p", patch)


def manifests_of(way: str) -> list[dict[str, Any]]:
    return [job(f"{way}-{name}", **fields) for name, fields in JOBS.items()]


def as_the_server_gets_it(stored: dict[str, Any]) -> str:
    return resolved_manifest(resolve(migrate(parse(job(stored["metadata"]["name"]) | {"spec": stored["spec"]}), "0.5")))


@pytest.fixture(scope="module")
def upgraded(api: Api, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Jobs, dict[str, Any]]]:
    """Yields the jobs as 0.10.0 has stored them, by the way in which they are written."""
    jobs = Jobs(api, tmp_path_factory.mktemp("upgrade"))
    jobs.define(subprocess.check_output(["git", "show", "547be614:crds/federatedjobs.yaml"], cwd=CRDS, text=True))
    wait_for(lambda: jobs.accepts(job()), "the old definition")
    stored = {way: jobs.write(first, *manifests_of(way)) for way, (first, _) in WAYS.items()}
    for way in WAYS:
        for name in ("bare", "analysis"):
            jobs.begin(f"{way}-{name}", "0.5")
    jobs.define((CRDS / "federatedjobs.yaml").read_text())
    wait_for(lambda: jobs.accepts(job(metrics=[{"name": "recall", "mean": True}])), "the new definition")
    yield jobs, stored
    api.kubectl("delete", "crd", KIND)


@pytest.mark.parametrize("way", WAYS)
def test_an_unchanged_manifest_is_accepted_and_changes_nothing(upgraded: tuple[Jobs, Any], way: str) -> None:
    jobs, stored = upgraded
    assert stored[way][0]["spec"]["rounds"]["total"] == 50
    for _ in range(2):  # the first server-side apply only takes the fields over
        again = jobs.write(WAYS[way][1], *manifests_of(way))
    for before, after in zip(stored[way], again, strict=True):
        assert as_the_server_gets_it(after) == as_the_server_gets_it(before)
        if way in ("client", "server") and "analysis" not in before["spec"]:
            assert (after["spec"], after["metadata"]["generation"]) == (before["spec"], 1)


@pytest.mark.parametrize(
    ("name", "change"),
    [
        ("bare", {"preflight": True}),
        ("bare", {"seed": 1}),
        ("noise", {"rounds": {"total": 51}}),
        ("analysis", analysis(robust=True)),
        ("analysis", analysis(formula="x ~ y")),
        ("analysis", {"analysis": analysis()["analysis"] | {"digits": 3}}),
        ("analysis", {"analysis": {"columns": COLUMNS, "steps": [{"glm": GLM}, {"describe": {}}]}}),
    ],
)
def test_a_change_is_still_refused(upgraded: tuple[Jobs, Any], name: str, change: dict[str, Any]) -> None:
    with pytest.raises(ClusterError, match="cannot change"):
        upgraded[0].write(CLIENT, job(f"client-{name}", **JOBS[name] | change))


@pytest.mark.parametrize(
    ("name", "off"), [("bare", {"preflight": False}), ("noise", {"seed": 0}), ("analysis", analysis(robust=False))]
)
def test_a_new_job_cannot_drop_a_value_that_is_no_longer_the_default(
    upgraded: tuple[Jobs, Any], name: str, off: dict[str, Any]
) -> None:
    jobs, _ = upgraded
    (stored,) = jobs.write(CLIENT, job(f"new-{name}", **JOBS[name] | off))
    assert not {"total", "timeoutSeconds"} & stored["spec"]["rounds"].keys()
    jobs.begin(f"new-{name}", "0.11")
    with pytest.raises(ClusterError, match="cannot change"):
        jobs.write(CLIENT, job(f"new-{name}", **JOBS[name]))
