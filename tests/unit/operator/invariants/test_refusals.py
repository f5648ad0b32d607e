"""A call that the API server refuses is reported, and does not end a job. The hub's real loops run against an API
server in memory.
"""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from umbel_operator import kube
from umbel_operator.api import names
from umbel_operator.api.conditions import find, timestamp
from umbel_operator.cli.results import job_screen
from umbel_operator.hub.silos import silo_registry
from umbel_operator.hub.silos.silo_registry import SiloRegistry
from umbel_operator.kube import ApiError

from .api import Server
from .playing import NAME, play, until
from .stories import DEADLINE, Story
from .virtual import Clock, run

SILO = names.silo_namespace("hospital-d")


def condition(story: Story, type_: str) -> Any:
    return find((story.job(NAME) or {}).get("status", {}).get("conditions"), type_)


def events(story: Story, reason: str) -> list[str]:
    return [event["message"] for event in story.api.all("Event") if event["reason"] == reason]


def status_screen(story: Story) -> str:
    return "\n".join(job_screen.lines(story.job(NAME) or {}))


@pytest.mark.parametrize(
    ("kind", "code", "words"),
    [
        ("Service", 422, "ValidatingAdmissionPolicy 'owner' with binding 'owner' denied request"),
        ("PersistentVolumeClaim", 403, "exceeded quota: storage"),
        ("StatefulSet", 500, 'failed calling webhook "labels.example.org"'),
        ("FederatedClient", 400, 'admission webhook "labels.example.org" denied the request'),
    ],
)
def test_a_refused_write_is_reported_once_and_clears_after_the_fix(kind: str, code: int, words: str) -> None:
    async def work(story: Story) -> None:
        def policy(verb: str, index: Any, *_: Any) -> None:
            if index[0] == kind:
                raise ApiError(code, "Refused", words)

        story.api.guards.append(policy)
        story.submit(NAME, None)
        await story.passes(10)
        job = story.job(NAME) or {}
        await story.passes(60)
        assert story.job(NAME) == job, "retries write no status"
        stalled = condition(story, "Stalled")
        assert (stalled["status"], stalled["reason"]) == ("True", "WriteRefused")
        assert stalled["message"].startswith(f"the API server refuses {kind} ")
        assert stalled["message"].endswith(words)
        assert condition(story, "Progressing")["reason"] == "WriteRefused"
        assert job["status"]["observedGeneration"] == job["metadata"]["generation"]
        assert events(story, "WriteRefused") == [stalled["message"]]
        assert words in status_screen(story).splitlines()[1]
        assert "the job resumes automatically after the fix" in status_screen(story)

        story.api.guards.remove(policy)
        await until(story, lambda: story.complete, 400)
        assert not condition(story, "Stalled")
        assert not condition(story, "Reconciled")
        # Without this field, the job would get the numerical defaults of releases before 0.5.
        assert "defaults" in (story.job(NAME) or {})["status"]

    play(work)


@pytest.mark.parametrize(("kind", "namespace", "code"), [("Service", "default", 503), ("FederatedClient", SILO, 403)])
def test_neither_an_outage_nor_one_refused_silo_stalls_the_job(kind: str, namespace: str, code: int) -> None:
    async def work(story: Story) -> None:
        def trouble(verb: str, index: Any, *_: Any) -> None:
            if index[:2] == (kind, namespace):
                raise ApiError(code, "Test", "not now")

        story.api.guards.append(trouble)
        story.submit(NAME, None)
        await story.passes(10)
        assert "not now" in str((story.job(NAME) or {})["status"]["conditions"])
        assert not condition(story, "Stalled")
        assert not events(story, "WriteRefused")

    play(work)


def test_a_refusal_clears_when_the_write_is_no_longer_needed() -> None:
    async def work(story: Story) -> None:
        def policy(verb: str, index: Any, *_: Any) -> None:
            if index[0] == "FederatedClient":
                raise ApiError(403, "Forbidden", "frozen")

        story.submit(NAME, None)
        story.edit(NAME, rounds={"total": 100, "updates": 3, "quorum": 3})
        await until(story, lambda: condition(story, "Progressing").get("reason") == "Training")
        story.api.guards.append(policy)
        story.edit(NAME, activeDeadlineSeconds=DEADLINE + 1)
        await until(story, lambda: condition(story, "Stalled"))
        story.edit(NAME, activeDeadlineSeconds=DEADLINE)
        await until(story, lambda: not condition(story, "Stalled"), 10)

    play(work)


def test_a_server_that_somebody_has_scaled_down_is_reported_and_started_again() -> None:
    async def work(story: Story) -> None:
        story.submit(NAME, None)
        await until(story, lambda: condition(story, "Progressing").get("reason") == "Training")
        story.edit(NAME, suspend=True)
        await story.passes(20)
        story.edit(NAME, suspend=False)
        await until(story, lambda: condition(story, "Progressing").get("reason") == "Training")
        assert not events(story, "ScaledDown"), "the operator has scaled it itself"

        (server,) = story.api.all("StatefulSet")
        story.api.put({**server, "spec": {**server["spec"], "replicas": 0}})
        await until(story, lambda: condition(story, "ServerReady")["reason"] == "ScaledDown", 20)
        await story.passes(1)
        assert len(events(story, "ScaledDown")) == 1
        assert "scaled to zero by a user or a downscaler" in status_screen(story)
        await until(story, lambda: condition(story, "ServerReady")["reason"] == "Reachable", 320)

    play(work)


def test_a_name_that_an_older_kubernetes_refuses_ends_the_job_with_its_words() -> None:
    """Until Kubernetes 1.36, the name of a Service had to begin with a letter."""

    async def work(story: Story) -> None:
        words = "metadata.name: Invalid value: a DNS-1035 label must start with an alphabetic character"

        def older(verb: str, index: Any, *_: Any) -> None:
            if index[0] == "Service":
                raise ApiError(422, "Invalid", words, fields=("metadata.name",))

        story.api.guards.append(older)
        story.submit(NAME, None)
        await until(story, lambda: find((story.job(NAME) or {}).get("status", {}).get("conditions"), "Failed"))
        failed = find((story.job(NAME) or {})["status"]["conditions"], "Failed")
        assert (failed["status"], failed["reason"]) == ("True", "InvalidSpec")
        assert words in failed["message"]

    play(work)


def test_a_watch_that_is_refused_for_long_is_logged(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The operator has a role of its own (``rbac.create: false``), which lacks the Leases of other namespaces. Every
    job waits for `SiloRegistry.ready` before its first pass, so none gets even a condition."""

    async def pages(self: Any, kind: kube.Kind, *_: Any) -> AsyncIterator[tuple[list[Any], str]]:
        if kind is kube.LEASE:
            raise kube.ApiError(403, "Forbidden", "leases is forbidden")
        yield [], "1"

    async def changes(*_: Any) -> AsyncIterator[Any]:
        await asyncio.sleep(300)
        return
        yield

    monkeypatch.setattr(kube.Kube, "_pages", pages)
    monkeypatch.setattr(kube.Kube, "_changes", changes)

    async def work() -> None:
        silos = SiloRegistry(kube.Kube(lambda: None), lambda _: None)  # type: ignore[arg-type, return-value]
        running = asyncio.create_task(silos.run())
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(3600):
                await silos.ready()
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)

    run(work(), kube.kube)
    assert caplog.records, "every job waits for an hour, and nobody is told"


def test_the_operator_does_not_look_at_every_silo_at_each_heartbeat(monkeypatch: pytest.MonkeyPatch) -> None:
    silos, seconds, looks = 40, 20, []
    plan_status = silo_registry.plan_status
    monkeypatch.setattr(silo_registry, "plan_status", lambda *of: looks.append(1) or plan_status(*of))

    async def work() -> None:
        api = Server()
        kube: Any = api
        for number in range(silos):
            api.put({"kind": "Silo", "metadata": {"name": f"silo-{number}"}, "spec": {}, "status": {}})
        registry = asyncio.create_task(silo_registry.SiloRegistry(kube, lambda _: None).run())

        async def beats(number: int) -> None:
            await asyncio.sleep(number * 10 / silos)
            while True:
                meta = {"name": names.AGENT, "namespace": names.silo_namespace(f"silo-{number}")}
                labels = {"labels": {names.COMPONENT: "agent"}}
                renewed = {"renewTime": timestamp(Clock.time())}
                api.put({"apiVersion": "v1", "kind": "Lease", "metadata": {**meta, **labels}, "spec": renewed})
                await asyncio.sleep(10)

        agents = [asyncio.create_task(beats(number)) for number in range(silos)]
        await asyncio.sleep(seconds)
        looks.clear()
        await asyncio.sleep(seconds)
        for task in (registry, *agents):
            task.cancel()
        await asyncio.gather(registry, *agents, return_exceptions=True)

    run(work(), silo_registry)
    assert len(looks) <= seconds * silos, f"{len(looks) / seconds / silos:.0f} looks at each silo a second"
