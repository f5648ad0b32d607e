"""The agent's own count of clients, for `policy.maxClients`."""

from umbel_operator.agent.loop.worker import Places


def test_a_client_waits_for_a_place_and_is_woken_when_one_is_free() -> None:
    places, woken = Places(), []
    assert places.take("a", 1, lambda: None, runs=False)
    assert not places.take("b", 1, lambda: woken.append("b"), runs=False)
    assert places.take("a", 1, lambda: None, runs=False), "a client that restarts keeps its place"
    places.give_back("a")
    assert woken == ["b"]
    assert places.take("b", 1, lambda: None, runs=False)


def test_clients_that_an_earlier_agent_has_started_keep_their_places() -> None:
    places = Places()
    for name in "abc":
        places.expect(name)
    assert not places.take("c", 1, lambda: None, runs=False)
    assert places.take("a", 1, lambda: None, runs=True)
    assert places.take("b", 1, lambda: None, runs=True), "a lower limit stops none that runs"
    assert not places.take("c", 1, lambda: None, runs=False)
