"""After any kills, lost answers, absences, edits and suspensions, a job's status agrees with the oracle."""

from typing import Any

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from unit.operator.hub.world import federated_job

from umbel_operator.cli.overview import job_state
from umbel_operator.cli.results import job_screen

from .oracle import EngineAdmin, EngineCluster, Oracle
from .stories import CLOCKED, EXAMPLES, SILOS, Events, Story
from .virtual import run

JOB = "digits"


class WatchedStory(Story):
    """One job of twelve rounds, whose status the oracle checks in every second."""

    cluster_type = EngineCluster
    admin_type = EngineAdmin

    def __init__(self, quorum: int) -> None:
        super().__init__()
        self.oracle = Oracle(self.cluster)
        rounds = {"total": 12, "timeoutSeconds": 30, "quorum": quorum, "maxConsecutiveAbandoned": 100}
        job = federated_job(rounds=rounds, app={"client": "digits.client:app", "image": f"digits@sha256:{'a' * 64}"})
        self.api.put({**job, "metadata": {"name": JOB, "namespace": "default"}})

    async def happens(self, event: tuple[Any, ...]) -> None:
        match event:
            case ("cut" | "slow" | "admin_port_blocked" | "image_missing" as fact, value):
                setattr(self.cluster.truth, fact, value)
            case ("rounds", field, value):
                self.edit(JOB, rounds={**self.job(JOB)["spec"]["rounds"], field: value})
            case ("memory", limit):
                self.edit(JOB, server={"resources": {"limits": {"memory": limit}}})
            case ("silos suspended", suspended):
                for silo in self.api.all("Silo"):
                    self.api.put({**silo, "spec": {"suspend": silo["metadata"]["name"] in suspended}})
            case _:
                await super().happens(event)

    async def passes(self, seconds: int) -> None:
        for _ in range(seconds):
            await super().passes(1)
            self.oracle.check(self.job(JOB))


def play(events: Events, quorum: int = 3) -> WatchedStory:
    stories = []

    async def play_to_the_end() -> None:
        story = WatchedStory(quorum)
        stories.append(story)
        for event, pause in events:
            await story.happens(event)
            await story.passes(pause)
        await story.ends()
        assert job_state(story.job(JOB)) == "Complete"
        await story.hub.kill()

    run(play_to_the_end(), *CLOCKED)
    return stories[0]


START = (("nothing",), 30)
REPAIRS: Events = [
    *(((fact, set()), 0) for fact in ("cut", "slow", "silos suspended")),
    *(((fact, False), 0) for fact in ("admin_port_blocked", "image_missing")),
    (("suspend", JOB, False), 1),
]
KNOWN: dict[str, Events] = {
    "a blocked admin port": [START, (("admin_port_blocked", True), 50), (("hub killed",), 10), *REPAIRS],
    "blocked from the start": [(("admin_port_blocked", True), 60), *REPAIRS],
    "blocked to the end": [START, (("admin_port_blocked", True), 1), (("cut", {SILOS[0]}), 1)],
    "a dead silo and a restart": [START, (("cut", {SILOS[0]}), 40), (("ends", JOB, 137), 1)],
    "a raised timeout": [(("slow", {SILOS[0]}), 80), (("rounds", "timeoutSeconds", 60), 50), *REPAIRS],
    "suspended silos": [
        START,
        (("silos suspended", set(SILOS[:1])), 15),
        (("silos suspended", set(SILOS)), 70),
        *REPAIRS,
    ],
    "a missing image": [(("image_missing", True), 20), *REPAIRS],
}


@pytest.mark.parametrize("story", KNOWN)
def test_the_status_is_true_when_it_matters(story: str) -> None:
    play(KNOWN[story])


def test_a_full_quorum_and_an_edit_of_the_servers_memory_leave_no_warning() -> None:
    story = play([START, (("memory", "9Gi"), 1)], quorum=len(SILOS))
    assert story.cluster.template["spec"]["containers"][0]["resources"]["limits"]["memory"] == "9Gi"
    assert [volume.epoch for volume in story.cluster.volumes.values()] == [2]
    assert not list(job_screen.warnings(story.job(JOB)))


EVENTS = st.one_of(
    st.tuples(st.sampled_from(["cut", "slow", "silos suspended"]), st.sets(st.sampled_from(SILOS), max_size=2)),
    st.tuples(st.sampled_from(["admin_port_blocked", "image_missing"]), st.booleans()),
    st.tuples(st.just("suspend"), st.just(JOB), st.booleans()),
    st.sampled_from([("rounds", "timeoutSeconds", 60), ("rounds", "total", 8), ("memory", "9Gi")]),
    st.sampled_from([("ends", JOB, 137), ("delete", "Pod", f"{JOB}-server-0"), ("hub killed",)]),
    st.tuples(st.just("trouble"), st.tuples(st.sampled_from([0, 409]), st.booleans()).map(lambda answer: [answer])),
)


@settings(max_examples=EXAMPLES, phases=set(Phase) - {Phase.shrink})
@given(st.lists(st.tuples(EVENTS, st.sampled_from([1, 6, 25, 70])), min_size=3, max_size=10))
def test_the_status_is_true_in_any_order_of_events(events: Events) -> None:
    play([*events, *REPAIRS])
