"""The four invariants of the control plane hold for any events in any order. The hub's real loops run against an API
server in memory. Time, silos and the other parts of the cluster are simulated. To try more examples:
`UMBEL_EXAMPLES=2000 pytest tests/unit/operator/invariants`."""

import asyncio

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from .stories import CLOCKED, EXAMPLES, JOBS, SILOS, Events, Story
from .virtual import Clock, run

HUBS_OWN = ("FederatedJob", "Silo", "Event", "Lease")  # the hub may write their status, and Events


NAMES, ONE_SILO = st.sampled_from(JOBS), st.just(SILOS[0])
EVENTS = st.one_of(
    st.tuples(st.just("submit"), NAMES, st.sampled_from([None, None, 0, 60])),
    st.tuples(st.just("delete"), st.just("FederatedJob"), NAMES),
    st.tuples(
        st.just("delete"),
        st.sampled_from(["Service", "ConfigMap", "StatefulSet", "ServiceAccount"]),
        NAMES.map("{}-server".format),
    ),
    st.tuples(st.just("delete"), st.just("Pod"), NAMES.map("{}-server-0".format)),
    st.tuples(st.just("complete"), NAMES),
    st.tuples(st.just("suspend"), NAMES, st.booleans()),
    st.tuples(st.just("total"), NAMES, st.integers(1, 5)),
    st.tuples(st.just("take"), NAMES, st.sampled_from(["Service", "ConfigMap", "Secret", "StatefulSet"])),
    st.tuples(st.just("ends"), NAMES, st.sampled_from([1, 2, 137])),
    st.tuples(st.sampled_from(["namespace goes", "quota", "speechless", "babbling", "newer"]), ONE_SILO),
    st.tuples(st.just("hub killed")),
    st.tuples(
        st.just("trouble"),
        st.lists(st.tuples(st.sampled_from([0, 409, 500]), st.booleans()), min_size=1, max_size=4),
    ),
)
PAUSES = st.sampled_from([0, 1, 3, 10, 40])


def play(events: Events) -> Story:
    """Plays the events, each followed by a pause in seconds, and then waits until everything has ended."""
    stories = []

    async def played() -> None:
        story = Story()
        stories.append(story)
        for event, pause in events:
            await story.happens(event)
            await story.passes(pause)
        await story.ends()
        await story.check_models()
        await story.hub.kill()

    run(played(), *CLOCKED)
    return stories[0]


# Stories that Hypothesis would need very many examples to find or to shrink.
KNOWN: dict[str, Events] = {
    "names that are taken": [(("take", "digits", "Service"), 0), (("submit", "digits", None), 1)],
    "a silo without a namespace": [(("namespace goes", SILOS[0]), 3), (("submit", "digits", None), 1)],
    "a silo with a quota": [(("quota", SILOS[0]), 0), (("submit", "digits", None), 1)],
    "a silo that writes nonsense": [(("babbling", SILOS[0]), 0), (("submit", "digits", None), 1)],
    "an agent of a later version": [(("newer", SILOS[0]), 0), (("submit", "digits", None), 1)],
    "status 2 after other ends": [
        (("submit", "digits", None), 3),
        (("ends", "digits", 137), 13),
        (("ends", "digits", 137), 13),
        (("ends", "digits", 2), 1),
    ],
    "no time to live": [(("submit", "digits", 0), 1)],
    "deleted when complete": [
        (("submit", "digits", None), 1),
        (("complete", "digits"), 0),
        (("delete", "FederatedJob", "digits"), 1),
    ],
    "one after the other": [
        (("submit", "digits", None), 1),
        (("complete", "digits"), 40),
        (("delete", "FederatedJob", "digits"), 20),
        (("submit", "digits", None), 5),
        (("suspend", "digits", True), 1),
    ],
}
COMPLETE = {"names that are taken": 0}  # how many jobs of a story end Complete, if not one


@pytest.mark.parametrize("story", KNOWN)
def test_the_invariants_hold_when_it_matters(story: str) -> None:
    assert len(play(KNOWN[story]).complete) == COMPLETE.get(story, 1)


@settings(max_examples=EXAMPLES, phases=set(Phase) - {Phase.shrink})  # a smaller example would take minutes to find
@given(st.lists(st.tuples(EVENTS, PAUSES), min_size=1, max_size=10))
def test_the_invariants_hold_in_any_order_of_events(events: Events) -> None:
    play([(("submit", JOBS[0], None), 0), *events])


def test_virtual_time_passes_during_a_wait_of_no_length() -> None:
    async def wait() -> None:
        began = Clock.time()
        await asyncio.sleep(0)
        assert Clock.time() > began

    run(wait())
