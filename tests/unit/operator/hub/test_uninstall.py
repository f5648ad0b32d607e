"""The preparation of a hub's removal: what is deleted, what is kept, and in which order."""

import io
import sys
from types import SimpleNamespace

import pytest
from commands import umbel
from unit.operator.api_fake import Api

from umbel.cli import main
from umbel_operator.api import names
from umbel_operator.hub import uninstall
from umbel_operator.hub.uninstall import STOP_SECONDS, Uninstall
from umbel_operator.kube import ApiError, Kube

SYSTEM = "umbel-system"
OTHER = "example.org/somebody-else"
SERVER = {names.MANAGED_BY: "umbel", names.JOB_UID: "u1"}
OPERATOR = {"app.kubernetes.io/name": "umbel-operator"}
TIME = 100.0


class Hub(Api):
    """An operator, a job of two silos with its server, and the cluster's controllers."""

    def __init__(self) -> None:
        super().__init__()
        self.said: list[str] = []
        self.operator_works = True
        self.pod_stops = True
        self.servers_stop = True
        self.put(
            "Deployment",
            "umbel-operator",
            SYSTEM,
            labels=OPERATOR,
            spec={"replicas": 1, "template": {"metadata": {"labels": OPERATOR}}},
            status={"readyReplicas": 1},
        )
        self.put("Pod", "operator", SYSTEM, labels={"app": "operator"})
        self.put("Pod", "another", SYSTEM, labels={"app": "another"})
        self.put("FederatedJob", "digits", "default", meta={"finalizers": [names.FINALIZER, OTHER]})
        self.put("FederatedJob", "idle", "default", meta={"finalizers": []})
        for name, labels in (("digits-server", SERVER), ("database", {"app": "database"})):
            stamp = {"annotations": {names.DIGEST: "d"}}
            self.put(
                "StatefulSet", name, "default", labels=labels, meta=stamp, spec={"replicas": 1}, status={"replicas": 1}
            )
        for silo in ("a", "b"):
            self.put("Silo", silo)
            mine = {names.MANAGED_BY: "umbel", names.SILO: silo}
            self.put("Namespace", f"umbel-silo-{silo}", labels=mine)
        for kind, name in (("Secret", "umbel-ca"), ("Lease", "umbel-operator"), ("ConfigMap", "umbel-join")):
            self.put(kind, name, SYSTEM)
        self.clock.meanwhile = self.reconcile

    def reconcile(self) -> None:
        if self.pod_stops and self.one("Deployment", "umbel-operator")["spec"]["replicas"] == 0:
            self.gone("Pod", "operator")
        if self.operator_works and "operator" in self.names("Pod"):
            for name in self.names("FederatedJob"):
                if "deletionTimestamp" in self.one("FederatedJob", name)["metadata"]:
                    self.gone("FederatedJob", name)
        for name in self.names("StatefulSet") if self.servers_stop else ():
            server = self.one("StatefulSet", name)
            server["status"]["replicas"] = server["spec"]["replicas"]
        for name in self.names("Namespace"):
            if name.removeprefix("umbel-silo-") not in self.names("Silo"):
                self.gone("Namespace", name)

    access = SimpleNamespace(server="https://hub.example.org")

    async def close(self) -> None:
        pass

    def steps(self) -> Uninstall:
        return Uninstall(self, SYSTEM, "umbel-operator", {"app": "operator"}, TIME, self.said.append)  # type: ignore[arg-type]

    def finalizers(self, job: str) -> list[str]:
        return list(self.one("FederatedJob", job)["metadata"]["finalizers"])


@pytest.fixture
def hub(monkeypatch: pytest.MonkeyPatch) -> Hub:
    made = Hub()
    for module in ("asyncio", "time"):
        monkeypatch.setattr(uninstall, module, made.clock)
    return made


async def test_keeping_the_jobs_stops_the_operator_and_then_the_servers(hub: Hub) -> None:
    await hub.steps().keeping()
    assert hub.calls == [
        "patch Deployment/umbel-operator",
        "patch StatefulSet/digits-server",
        "patch FederatedJob/digits",
        "delete Lease/umbel-operator",
        "delete ConfigMap/umbel-join",
    ]
    assert hub.finalizers("digits") == [OTHER], "of others nothing is taken off"
    assert names.DIGEST not in hub.one("StatefulSet", "digits-server")["metadata"]["annotations"]
    assert hub.one("StatefulSet", "database")["spec"]["replicas"] == 1, "not a server of a job"
    assert set(hub.names("Silo")) == {"a", "b"}
    assert "umbel-ca" in hub.names("Secret")
    assert hub.said == [
        "the operator has stopped",
        "1 servers stopped; their jobs resume when a hub is installed again",
        "no job waits for the operator any more",
    ]


async def test_servers_that_do_not_stop_are_given_up(hub: Hub) -> None:
    hub.servers_stop = False
    await hub.steps().keeping()
    assert "timed out waiting for 1 servers" in hub.said
    assert hub.finalizers("digits") == [OTHER]


async def test_removing_deletes_jobs_then_silos_then_the_authority(hub: Hub) -> None:
    hub.one("FederatedJob", "digits")["metadata"]["finalizers"] = [names.FINALIZER]
    await hub.steps().removing()
    assert not hub.names("FederatedJob")
    assert not hub.names("Silo")
    assert not hub.names("Namespace")
    assert not hub.names("Secret")
    assert hub.said[0] == "2 jobs deleted"
    assert hub.calls.index("delete FederatedJob/digits") < hub.calls.index("patch Deployment/umbel-operator")
    assert not [call for call in hub.calls if call == "patch FederatedJob/digits"], "its own operator let it go"


@pytest.mark.parametrize("ready", [True, False])
async def test_a_broken_operator_does_not_stop_the_removal(hub: Hub, ready: bool) -> None:
    """An operator that is ready gets some time. One that is not is not waited for."""
    hub.operator_works = False
    hub.one("Deployment", "umbel-operator")["status"] = {"readyReplicas": 1} if ready else {}
    hub.one("FederatedJob", "digits")["metadata"]["finalizers"] = [names.FINALIZER]
    began = hub.clock.now
    await hub.steps().removing()
    assert not hub.names("FederatedJob")
    assert ("timed out waiting for 1 jobs" in hub.said) == ready
    assert (hub.clock.now - began > TIME) == ready


async def test_a_pod_of_the_operator_that_does_not_end_stops_the_removal(hub: Hub) -> None:
    hub.pod_stops = False
    with pytest.raises(TimeoutError, match="the operator's pod is still running"):
        await hub.steps().keeping()
    assert hub.finalizers("digits") == [names.FINALIZER, OTHER], "what a living operator would put back is left"


async def test_the_operators_pod_always_has_time_to_stop(hub: Hub) -> None:
    hub.operator_works = False
    usual, stopped_at = hub.reconcile, hub.clock.now + TIME + STOP_SECONDS / 2

    def slow() -> None:
        hub.pod_stops = hub.clock.now >= stopped_at
        usual()

    hub.clock.meanwhile = slow
    await hub.steps().removing()
    assert "the operator has stopped" in hub.said


async def test_a_finalizer_that_is_added_meanwhile_is_not_lost(hub: Hub) -> None:
    """The job changes once between the read and the write."""
    late = "example.org/late"
    list_, waiting = hub.list, [late]

    async def changing(*args: object, **more: object) -> object:
        found = await list_(*args, **more)  # type: ignore[arg-type]
        if waiting and args[0].kind == "FederatedJob":  # type: ignore[attr-defined]
            job = hub.one("FederatedJob", "digits")
            meta = {**job["metadata"], "finalizers": [*job["metadata"]["finalizers"], waiting.pop()]}
            hub.put("FederatedJob", "digits", "default", meta=meta)
        return found

    hub.list = changing  # type: ignore[method-assign, assignment]
    await hub.steps().keeping()
    assert hub.finalizers("digits") == [OTHER, late]
    assert hub.said.count("no job waits for the operator any more") == 1


async def test_missing_kinds_are_not_an_error(hub: Hub) -> None:
    hub.absent = {"FederatedJob", "Silo"}
    for name in ("a", "b"):
        hub.gone("Silo", name)
    await hub.steps().removing()
    assert hub.said[0] == "0 jobs deleted"
    assert "0 silos deleted" in hub.said


async def test_the_removal_may_be_repeated(hub: Hub) -> None:
    await hub.steps().keeping()
    hub.gone("Deployment", "umbel-operator")
    hub.clock.meanwhile = lambda: None
    hub.said.clear()
    await hub.steps().keeping()
    assert hub.said[0] == "the operator's Deployment is gone already"


async def test_other_errors_are_raised(hub: Hub) -> None:
    async def forbidden(*_: object, **__: object) -> object:
        raise ApiError(403, "Forbidden", "no")

    hub.list = forbidden  # type: ignore[method-assign, assignment]
    with pytest.raises(ApiError, match="403"):
        await hub.steps().removing()


@pytest.mark.parametrize(
    ("options", "typed", "asked", "deleted"),
    [
        ([], "y\n", True, True),
        ([], "n\n", True, False),
        ([], "\n", True, False),
        ([], "", True, False),
        (["--yes"], "", False, True),
        (["--keep"], "", False, False),
        ([], None, False, False),  # no terminal
        (["--yes"], None, False, True),
    ],
)
def test_a_person_is_asked_before_anything_is_deleted(
    hub: Hub,
    options: list[str],
    typed: str | None,
    asked: bool,
    deleted: bool,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    keyboard = io.StringIO(typed)
    monkeypatch.setattr(keyboard, "isatty", lambda: typed is not None)
    monkeypatch.setattr(sys, "stdin", keyboard)
    monkeypatch.setattr(Kube, "in_cluster", lambda: hub)
    code = main.run(["hub", "uninstall", *options])
    assert ("at https://hub.example.org: all jobs (2), all silos (2)" in capsys.readouterr().err) == asked
    assert ("umbel-ca" not in hub.names("Secret")) == deleted
    declined = not deleted and "--keep" not in options
    assert (code != 0, hub.calls == []) == (declined, declined)


@pytest.mark.parametrize("how", ["--yes", "--keep"])
def test_nothing_is_changed_from_a_wrong_place(hub: Hub, how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Kube, "in_cluster", lambda: hub)
    hub.put("Secret", "umbel-ca", "earlier-hub")
    for wrong in ("--namespace=typo", "--namespace=earlier-hub", "--deployment=typo"):
        said = umbel("hub", "uninstall", how, wrong, fails=True)
        assert "specify --namespace umbel-system --deployment umbel-operator" in said
    hub.put("Deployment", "agent", SYSTEM, spec={"template": {"metadata": {"labels": {"app": "agent"}}}})
    assert "is not the operator" in umbel("hub", "uninstall", how, "--deployment=agent", fails=True)
    hub.gone("Deployment", "umbel-operator")  # as after `helm uninstall --no-hooks`
    assert "no Secret umbel-ca" in umbel("hub", "uninstall", how, "--namespace=typo", fails=True)
    assert hub.calls == []
    hub.clock.meanwhile = lambda: None
    assert "no job waits for the operator any more" in umbel("hub", "uninstall", how)
