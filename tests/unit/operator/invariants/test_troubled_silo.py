"""One silo's trouble stays its own: the other silos train, the job's status names the silo, and the job is Complete.
The hub's real loops run against an API server in memory."""

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from umbel_operator.api import names
from umbel_operator.api.conditions import find
from umbel_operator.hub.silos import silo_registry

from .cluster import ROUND_SECONDS
from .playing import NAME, play, until
from .stories import EXAMPLES, SILOS, Story

SUBMIT = "submit"
NOTICED_SECONDS = int(silo_registry.SILENT_SECONDS + silo_registry.POLL_SECONDS) + 5
CHANGES_OF_THE_SILO = {"suspended": {"suspend": True}, "not admitted": {"allowedNamespaces": ["another"]}}
TROUBLES = ("namespace goes", "quota", "speechless", "babbling", "newer", "removed", *CHANGES_OF_THE_SILO)


async def cause(story: Story, trouble: str, silo: str) -> None:
    """Causes a trouble that lasts, and that affects a client that runs already."""
    api = story.api
    if trouble == "removed":
        api.delete_now(("Silo", "", silo))
    elif trouble not in CHANGES_OF_THE_SILO:
        await story.happens((trouble, silo))
    elif (found := api.objects.get(("Silo", "", silo))) is not None:
        api.put({**found, "spec": {**found["spec"], **CHANGES_OF_THE_SILO[trouble]}})
    for index, client in list(api.objects.items()):
        if index[:2] != ("FederatedClient", names.silo_namespace(silo)):
            continue
        if trouble == "quota":  # it refuses only new objects
            api.delete_now(index)
        elif trouble in ("babbling", "newer"):  # the agent reports anew
            api.put({name: value for name, value in client.items() if name != "status"})


def check(silo: str, steps: list[tuple[str, int]]) -> None:
    """``steps``: the troubles and the job's submission, each with a pause in seconds after it."""
    others = set(SILOS) - {silo}
    total = (sum(pause for _, pause in steps) + NOTICED_SECONDS) // ROUND_SECONDS + 2  # the job outlasts the steps

    async def work(story: Story) -> None:
        for step, pause in steps:
            if step == SUBMIT:
                story.submit(NAME, None)
                story.edit(NAME, rounds={"total": total, "updates": 3, "quorum": 3})
            else:
                await cause(story, step, silo)
            await story.passes(pause)
        await story.passes(NOTICED_SECONDS)
        ready = find((story.job(NAME) or {})["status"]["conditions"], "SilosReady")
        assert (ready["status"], ready["reason"]) == ("False", "SomeNotReady"), ready
        assert [name for name in SILOS if f"{name}: " in ready["message"]] == [silo], ready
        await until(story, lambda: story.complete)
        (training,) = story.cluster.volumes.values()
        assert [others <= cohort for cohort in training.cohorts] == [True] * total

    play(work)


@pytest.mark.parametrize("trouble", TROUBLES)
def test_each_trouble_of_a_training_silo_stays_its_own(trouble: str) -> None:
    check(SILOS[0], [(SUBMIT, 10), (trouble, 0)])


@st.composite
def orders(draw: st.DrawFn) -> list[tuple[str, int]]:
    troubles = draw(st.lists(st.sampled_from(TROUBLES), min_size=1, max_size=4, unique=True))
    return [(step, draw(st.sampled_from([0, 1, 3, 10]))) for step in draw(st.permutations([*troubles, SUBMIT]))]


@settings(max_examples=EXAMPLES, phases=set(Phase) - {Phase.shrink})
@given(st.sampled_from(SILOS), orders())
def test_a_silos_troubles_stay_its_own_in_any_order(silo: str, steps: list[tuple[str, int]]) -> None:
    check(silo, steps)
