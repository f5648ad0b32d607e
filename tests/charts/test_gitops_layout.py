"""The files of examples/gitops are valid as they are shipped. `cluster/test_gitops.py` runs them."""

import re

import pytest

from umbel.job import parse, resolve
from umbel.status import job_reasons as reasons

from .argocd import LAYOUT, applications, render


@pytest.mark.system  # helm
@pytest.mark.parametrize("name", ["umbel", "umbel-silos", "umbel-jobs", "umbel-silo"])
def test_every_object_of_an_application_has_the_label(name: str) -> None:
    team = applications(LAYOUT)[name]["metadata"]["labels"]["team"]
    assert {obj["metadata"]["labels"].get("team") for obj in render(LAYOUT, name)} == {team}


def test_the_job_is_valid() -> None:
    (job,) = render(LAYOUT, "umbel-jobs")
    assert resolve(parse(job)).spec.rounds.quorum == 1


def test_the_jobs_health_check_names_only_reasons_that_the_operator_has() -> None:
    script = (LAYOUT / "argocd/federatedjob.lua").read_text()
    named = {*re.findall(r"(\w+) = true", script), *re.findall(r'reason == "(\w+)"', script)}
    assert "WaitingForQueuedSilos" in named
    assert named <= {value for value in vars(reasons).values() if isinstance(value, str)}
