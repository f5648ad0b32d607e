"""`umbel submit` with an author's rights: which job it replaces, and what a failure leaves. The API server is real. No
operator runs, so the tests write the status. `tests/e2e/test_submit.py` waits for real jobs."""

import contextlib
import io
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from umbel_cluster.api import Api
from umbel_cluster.rest import UMBEL

from umbel.cli.main import run
from umbel_operator.api.conditions import Condition, merge
from umbel_operator.cli import following
from umbel_operator.cli.submit.as_run import JobAsRun

from .author import author_kubeconfig
from .operator_process import manifest

pytestmark = pytest.mark.api

JOBS = f"{UMBEL}/namespaces/default/federatedjobs"


@pytest.fixture(scope="module")
def author(api: Api, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    with author_kubeconfig(api, tmp_path_factory.mktemp("people")) as kubeconfig:
        yield kubeconfig


class Study:
    """A job's folder, and its job on the hub."""

    def __init__(self, api: Api, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
        self.name = name
        self._api = api
        self._monkeypatch = monkeypatch
        self.manifest = manifest(name, ["a", "b", "c"])

    def submit(self, *options: str, fails_with: str = "") -> tuple[int, str]:
        """Returns the exit code and all output. The job fails with this reason, or else the user presses Ctrl-C."""

        def at_each_look(*_: object) -> None:
            if not fails_with:
                raise KeyboardInterrupt
            self.fail(fails_with)

        self._monkeypatch.setattr(JobAsRun, "show", at_each_look)
        Path("job.yaml").write_text(yaml.safe_dump(self.manifest))
        with contextlib.redirect_stdout(io.StringIO()) as out, contextlib.redirect_stderr(out):
            return run(["submit", *(options if "--resume" in options else (".", *options))]), out.getvalue()

    def fail(self, reason: str) -> None:
        status = {"conditions": merge((), [Condition("Failed", "True", reason, "it took too long")], 1, 1e9)}
        assert self._api.client.status("PATCH", f"{JOBS}/{self.name}/status", {"status": status}) == 200

    @property
    def uid(self) -> Any:
        return (self._api.client.find(f"{JOBS}/{self.name}") or {}).get("metadata", {}).get("uid")


@pytest.fixture
def study(api: Api, author: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Study]:
    monkeypatch.setenv("KUBECONFIG", str(author))
    monkeypatch.setattr(following, "POLL_SECONDS", 0.01)
    monkeypatch.chdir(tmp_path)
    yield Study(api, "edited-study", monkeypatch)  # the examples of the reference leave a job "study"
    api.kubectl("delete", "federatedjob", "edited-study", "--namespace=default", "--ignore-not-found")


def test_a_job_is_replaced_once_its_results_are_fetched(study: Study) -> None:
    assert study.submit()[0] == 130
    first = study.uid
    (directory,) = Path("runs").iterdir()
    code, said = study.submit()
    assert (code, study.uid) == (2, first)
    assert f"has not ended (Pending); resume it with `umbel submit --resume {directory}`" in said

    study.fail("DeadlineExceeded")
    assert "is Failed, and whose results `umbel submit` has not fetched" in study.submit()[1]
    assert list(Path("runs").iterdir()) == [directory]
    code, said = study.submit("--resume", str(directory), fails_with="DeadlineExceeded")
    assert code == 1
    assert "Failed: DeadlineExceeded: it took too long" in said
    assert "DeadlineExceeded" in (directory / "report.html").read_text()

    assert study.submit()[0] == 130
    assert study.uid not in (None, first)


def test_a_running_job_goes_only_with_replace_and_its_directory_never_gets_the_next_one(study: Study) -> None:
    study.submit("--out", "first")
    first = study.uid
    study.submit("--replace")
    assert study.uid not in (None, first)
    assert "edited-study: was replaced by a later job of that name" in study.submit("--resume", "first")[1]


def test_a_job_that_the_hub_refuses_costs_neither_the_earlier_one_nor_a_directory(study: Study) -> None:
    study.submit("--out", "first")
    first = study.uid
    study.manifest["metadata"]["labels"] = {"team": "not a label"}
    code, said = study.submit("--replace", "--out", "second")
    assert (code, study.uid, Path("second").exists()) == (2, first, False)
    assert "metadata.labels" in said


def test_a_failed_build_submits_nothing(study: Study, monkeypatch: pytest.MonkeyPatch) -> None:
    study.submit("--out", "first")
    first = study.uid
    Path("Containerfile").write_text("FROM scratch\n")
    monkeypatch.setenv("PATH", "")
    code, said = study.submit("--replace")
    assert (code, study.uid, Path("runs").exists()) == (2, first, False)
    assert "no image can be built" in said
    assert study.submit("--replace", "--no-build")[0] == 130
    assert study.uid != first


def test_a_fault_in_the_job_exits_as_under_umbel_run(study: Study) -> None:
    code, said = study.submit(fails_with="InvalidSpec")
    assert (code, said.splitlines()[-1]) == (2, "umbel: InvalidSpec: it took too long")


def test_a_missing_role_is_found_before_the_build(study: Study) -> None:
    del study.manifest["metadata"]["namespace"]
    code, said = study.submit("--namespace=kube-system", "--push=registry.example.org/study")
    assert (code, Path("Containerfile").exists()) == (2, False)
    assert "role umbel-job-author" in said


def test_a_wait_is_taken_up_with_the_kubeconfig_that_began_it(
    study: Study, author: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KUBECONFIG", "missing")
    assert study.submit("--kubeconfig", str(author), "--out", "run")[0] == 130
    assert study.submit("--resume", "run", fails_with="DeadlineExceeded")[0] == 1
    assert "run is Failed, and its results are already downloaded" in study.submit("--resume", "run")[1]
