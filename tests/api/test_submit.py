"""`umbel.submit` and `umbel.attach` with an author's rights: what they refuse, and how waiting ends. The API server is
real. No operator runs, so the tests write the status. `tests/e2e/test_sweep.py` waits for real jobs."""

import json
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import yaml
from python_examples import run_example
from umbel_cluster import charts
from umbel_cluster.api import Api
from umbel_cluster.plane import kubectl
from umbel_cluster.ports import free_port
from umbel_cluster.rest import UMBEL

import umbel
from umbel import submitting
from umbel.errors import CliError
from umbel.runner.directory import RunDirectory
from umbel_operator.api.conditions import Condition, merge, timestamp
from umbel_operator.cli import following, outage_retrier
from umbel_operator.cli.results import lost_volume
from umbel_operator.cli.submit import hub_run
from umbel_operator.cli.submit.progress import JobProgress
from umbel_operator.kube import Kube

from .author import author_kubeconfig
from .operator_process import manifest, until
from .outage import restart_once_noticed
from .proxy import Cut, Proxy, kubeconfig_for

pytestmark = pytest.mark.api

JOBS = f"{UMBEL}/namespaces/default/federatedjobs"
IMAGE = "registry.example.org/study:1"


@pytest.fixture(scope="module")
def author(api: Api, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    with author_kubeconfig(api, tmp_path_factory.mktemp("people")) as kubeconfig:
        yield kubeconfig


@pytest.fixture(autouse=True)
def as_author(author: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KUBECONFIG", str(author))
    monkeypatch.setattr(following, "POLL_SECONDS", 0.01)
    monkeypatch.setattr(outage_retrier, "PAUSE_SECONDS", 0.02)


def job_named(name: str, **spec: Any) -> umbel.Job:
    return umbel.Job("client:app", name=name, image=IMAGE, **spec)


def stored(api: Api, name: str) -> dict[str, Any]:
    return api.client.find(f"{JOBS}/{name}") or {}


def fail(api: Api, name: str) -> None:
    failed = [Condition("Progressing", "False", "Failed"), Condition("Failed", "True", "TooManyFailures", "3 attempts")]
    status = {"conditions": merge((), failed, 1, 1e9), "round": {"number": 1, "total": 4, "progress": "1/4"}}
    assert api.client.status("PATCH", f"{JOBS}/{name}/status", {"status": status}) == 200


def complete(api: Api, name: str) -> None:
    status = {
        "conditions": merge((), [Condition("Complete", "True", "AllRoundsCommitted", "done")], 1, 1e9),
        "round": {"number": 4, "total": 4, "progress": "4/4"},
    }
    assert api.client.status("PATCH", f"{JOBS}/{name}/status", {"status": status}) == 200


@pytest.fixture
def copying(monkeypatch: pytest.MonkeyPatch) -> AsyncMock:
    """Stands in for reading the model's volume, which needs a node."""
    copy = AsyncMock()
    monkeypatch.setattr(lost_volume, "has_lost_volume", AsyncMock(return_value=False))
    monkeypatch.setattr(hub_run, "_await_volume", AsyncMock())
    monkeypatch.setattr(hub_run, "_download_volume", copy)
    return copy


def test_the_examples_of_the_reference(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("umbel.submit", "umbel.attach", "umbel.SubmittedJob"):
        run_example(name, tmp_path, monkeypatch)


def test_a_folder_is_submitted_as_it_is_written(api: Api, tmp_path: Path) -> None:
    written = manifest("folder", ["a", "b", "c"])
    written["metadata"] |= {"labels": {"team": "x"}, "annotations": {"umbel.dev/purpose": "a study"}}
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(written))
    job = umbel.submit(tmp_path)
    metadata = stored(api, "folder")["metadata"]
    assert metadata["labels"] == {"team": "x"}
    submitter = "system:serviceaccount:default:ada"
    assert metadata["annotations"] == {"umbel.dev/purpose": "a study", "umbel.dev/submitter": submitter}
    job.suspend()
    assert stored(api, "folder")["spec"]["suspend"] is True
    umbel.attach("folder").resume()
    assert stored(api, "folder")["spec"]["suspend"] is False


def test_another_job_of_the_name_is_never_changed(api: Api) -> None:
    first = umbel.submit(job_named("taken", rounds=3))
    with pytest.raises(umbel.UmbelError, match=r"job taken already exists on the hub; choose another name"):
        umbel.submit(job_named("taken", rounds=9))
    assert stored(api, "taken")["spec"]["rounds"]["total"] == 3
    first.delete()
    umbel.submit(job_named("taken", rounds=9))
    second = stored(api, "taken")
    first.delete()
    for call in (first.suspend, first.wait):
        with pytest.raises(umbel.UmbelError, match="taken: was deleted"):
            call()
    assert stored(api, "taken") == second


def test_each_mistake_has_its_remedy(author: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(umbel.UmbelError, match=r"spec\.app\.image: is missing.*umbel build"):
        umbel.submit(umbel.Job("client:app"))
    with pytest.raises(umbel.UmbelError, match="role umbel-job-author"):
        umbel.submit(job_named("forbidden"), namespace="kube-system")
    with pytest.raises(umbel.UmbelError, match="not found in namespace default"):
        umbel.attach("unknown")
    with pytest.raises(umbel.UmbelError, match=r"name: '\.\./pods' is not a valid Kubernetes name"):
        umbel.attach("../pods")
    with pytest.raises(umbel.UmbelError, match=r"no access to a hub: .*specify its kubeconfig"):
        umbel.attach("study", kubeconfig=tmp_path / "missing")
    config = yaml.safe_load(author.read_text())
    config["clusters"][0]["cluster"]["server"] = f"https://127.0.0.1:{free_port()}"
    (tmp_path / "away").write_text(yaml.safe_dump(config))
    with pytest.raises(umbel.UmbelError, match=r"unreachable.*check the network"):
        umbel.submit(job_named("away"), kubeconfig=tmp_path / "away")
    with pytest.raises(umbel.UmbelError, match=r"out: .* is not an empty directory"):
        umbel.submit(job_named("occupied")).wait(out=tmp_path)
    monkeypatch.setattr(submitting, "ENTRY_POINTS", "umbel.none")
    with pytest.raises(umbel.UmbelError, match="need the package umbel-operator"):
        umbel.submit(job_named("alone"))


async def test_waiting_outlasts_an_outage_and_raises_for_a_failed_job(
    api: Api, proxy: Proxy, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The caller has an event loop, as in a notebook."""
    job = umbel.submit(job_named("failing"), kubeconfig=kubeconfig_for(proxy, tmp_path / "kubeconfig"))
    show = JobProgress.show

    def cut_connections() -> None:
        proxy.cuts += tuple(Cut(lambda call, _: "/failing" in call, lambda: None, before=True) for _ in range(4))

    def fail_during_an_outage(progress: JobProgress, seen: dict[str, Any]) -> None:
        show(progress, seen)
        if len(proxy.cuts) == 4:  # at the first look
            cut_connections()
            fail(api, "failing")

    cut_connections()
    monkeypatch.setattr(JobProgress, "show", fail_during_an_outage)
    with pytest.raises(umbel.UmbelError, match=r"(?s)TooManyFailures: 3 attempts.*umbel logs failing -n default"):
        job.wait()
    assert [bool(cut.met) for cut in proxy.cuts] == [True] * 8
    assert "failing [#####---------------] Failed, 1/4 rounds" in capsys.readouterr().out


def test_ctrl_c_leaves_the_job_running(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    job = umbel.submit(job_named("interrupted"))
    before = stored(api, "interrupted")
    signals = [signal.SIGINT]
    main = threading.main_thread().ident or 0
    monkeypatch.setattr(JobProgress, "show", lambda *_: signals and signal.pthread_kill(main, signals.pop()))
    with pytest.raises(KeyboardInterrupt, match=r"umbel\.attach\('interrupted'"):
        job.wait()
    assert stored(api, "interrupted") == before
    assert not any(thread.name.startswith("umbel.submit") for thread in threading.enumerate())


def test_a_timeout_ends_only_the_waiting(api: Api) -> None:
    job = umbel.submit(job_named("slow"))
    before = stored(api, "slow")
    with pytest.raises(TimeoutError, match=r"the job continues: umbel\.attach\('slow'") as raised:
        job.wait(timeout=0.2)
    assert isinstance(raised.value, umbel.UmbelError)
    assert stored(api, "slow") == before
    with pytest.raises(umbel.UmbelError, match="timeout: -1 is not a positive number"):
        job.wait(timeout=-1)


def test_a_pipeline_waits_through_a_restart_of_the_api_server(
    api: Api, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, copying: AsyncMock
) -> None:
    written = manifest("unused", ["a", "b", "c"])
    owner = api.client.find("/api/v1/namespaces/default/serviceaccounts/ada") or {}
    owners = [{"apiVersion": "v1", "kind": "ServiceAccount", "name": "ada", "uid": owner["metadata"]["uid"]}]
    written["metadata"] = {"generateName": "nightly-", "ownerReferences": owners, "resourceVersion": "7"}
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(written))
    job = umbel.submit(tmp_path)
    assert job.name != umbel.submit(tmp_path).name
    assert stored(api, job.name)["metadata"]["ownerReferences"] == owners

    is_waiting = threading.Event()
    monkeypatch.setattr(JobProgress, "show", lambda *_: is_waiting.set())
    with ThreadPoolExecutor() as pool:
        run = pool.submit(job.wait, out=tmp_path / "run", timeout=600)
        assert is_waiting.wait(120)
        restart_once_noticed(api)
        complete(api, job.name)
        assert run.result().outcome == "Complete"


def test_a_wrong_role_ends_a_wait_without_any_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    job = umbel.submit(job_named("moved"))
    job.namespace = "kube-system"  # where the author has no role
    monkeypatch.setattr(JobProgress, "notify", lambda _, notice: pytest.fail(notice))
    with pytest.raises(umbel.UmbelError, match="role umbel-job-author"):
        job.wait()


def test_an_author_learns_that_the_operator_has_stopped(api: Api) -> None:
    job = umbel.submit(job_named("forgotten"))
    status = {
        "conditions": merge((), [Condition("Progressing", "True", "Training")], 1, 1e9),
        "hubNamespace": "default",
    }
    assert api.client.status("PATCH", f"{JOBS}/forgotten/status", {"status": status}) == 200
    lease = {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "umbel-operator"}}
    as_set_in_0_7_0 = "--set=rbac.heartbeatReaders={system:authenticated}"
    roles = charts.rendered(charts.HUB, "-n=default", as_set_in_0_7_0, "--show-only=templates/heartbeat-readers.yaml")

    def renewed(seconds_ago: float) -> str:
        spec = {"renewTime": timestamp(time.time() - seconds_ago).replace("Z", ".000000Z")}
        return json.dumps({"apiVersion": "v1", "kind": "List", "items": [*roles, {**lease, "spec": spec}]})

    api.kubectl("apply", "--filename=-", input=renewed(3.5 * 3600))
    try:
        until(lambda: "this status is at least 3" in job.status(), "the age")
        api.kubectl("apply", "--filename=-", input=renewed(-3600))
        assert "warning" not in job.status()
    finally:
        api.kubectl("delete", "--filename=-", input=renewed(0))


async def test_a_kubeconfig_gives_the_identity_that_kubectl_has(api: Api, tmp_path: Path) -> None:
    config = json.loads(api.kubectl("config", "view", "--flatten", "--output=json"))
    impersonated = {
        "as": "grace",
        "as-uid": "7",
        "as-groups": ["a", "b"],
        "as-user-extra": {"example.org/x": ["1", "2"]},
    }
    config["users"][0]["user"] |= impersonated
    (tmp_path / "config").write_text(json.dumps(config))
    expected = json.loads(kubectl(tmp_path / "config", "auth", "whoami", "--output=json"))["status"]
    kube = Kube.from_kubeconfig(tmp_path / "config")
    try:
        review = {"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}
        answer = await kube.request("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", body=review)
    finally:
        await kube.close()
    assert answer["status"] == expected
    assert expected["userInfo"]["username"] == "grace"


def test_only_the_same_job_reuses_a_directory(api: Api, tmp_path: Path, copying: AsyncMock) -> None:
    job = umbel.submit(job_named("twice"))
    complete(api, "twice")
    copying.side_effect = [OSError("disk full"), None, None]
    with pytest.raises(umbel.UmbelError, match="disk full"):
        job.wait(out=tmp_path)
    assert job.wait(out=tmp_path).outcome == "Complete"
    assert RunDirectory.open(tmp_path).facts.source == str(Path.cwd()), "an export finds the code there"
    assert umbel.attach("twice").wait(out=tmp_path).outcome == "Complete"
    job.delete()
    with pytest.raises(umbel.UmbelError, match="does not contain this job's results"):
        umbel.submit(job_named("twice")).wait(out=tmp_path)


def test_a_failed_download_says_that_the_job_is_complete(api: Api, tmp_path: Path, copying: AsyncMock) -> None:
    job = umbel.submit(job_named("unfetched"))
    complete(api, "unfetched")
    copying.side_effect = CliError("the pod that reads the volume failed to start")
    with pytest.raises(umbel.UmbelError, match=r"(?s)is Complete, but .* failed to start.*umbel\.attach\('unfetched'"):
        job.wait(out=tmp_path)


def test_an_ended_job_is_neither_suspended_nor_resumed(api: Api) -> None:
    finished, broken = umbel.submit(job_named("finished")), umbel.submit(job_named("broken"))
    complete(api, "finished")
    fail(api, "broken")
    with pytest.raises(umbel.UmbelError, match="is Complete, so it cannot be suspended"):
        finished.suspend()
    assert not stored(api, "finished")["spec"].get("suspend")
    with pytest.raises(umbel.UmbelError, match="is Failed, so it cannot be resumed"):
        broken.resume()
