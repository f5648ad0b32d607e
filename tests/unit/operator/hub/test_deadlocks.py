"""Which job yields when jobs are queued in Kubernetes silos where others run."""

import random
from dataclasses import replace

import pytest

from umbel_operator.hub.control.turn_queue import TurnQueue
from umbel_operator.hub.job_queue import DEADLOCK_SECONDS, STALL_SECONDS, Request
from umbel_operator.hub.planning.turns import next_turn

from .world import SILOS, started


def job(number: int, *, runs: str, queued: str) -> Request:
    """Returns an admitted job below its quorum. A higher number is younger, and each letter is a silo."""
    needs = dict.fromkeys(runs + queued, frozenset[str]())
    request = Request(str(number), (float(number), "default", "job"), needs, admitted=True, begun=True, queued=True)
    return replace(request, gated=frozenset(queued), running=frozenset(runs))


class Hub:
    """Reconciles a job only when the operator would: after a change, a wake-up or the end of a timer."""

    def __init__(self, *requests: Request) -> None:
        self.now = 1000.0
        self.requests: dict[str, Request] = {}
        self.woken: list[str] = []
        self.queue = TurnQueue(self.woken.append)
        self.turns = self.queue.seen_by("").turns
        self.report(*requests)

    def report(self, *requests: Request) -> None:
        self.requests |= {request.uid: request for request in requests}
        self.woken += [request.uid for request in requests]
        while self.woken:
            uid = self.woken.pop(0)
            self.queue.store(uid, next_turn(self.requests[uid], self.queue.seen_by(uid), self.now), self.now)

    def waiting_after(self, seconds: float) -> set[str]:
        self.now += seconds
        self.woken += [uid for uid, turn in self.turns.items() if turn.until is not None and turn.until <= self.now]
        self.report()
        return {uid for uid, turn in self.turns.items() if turn.stage == "Waiting"}


@pytest.mark.parametrize("length", [2, 3, 4, 7])
@pytest.mark.parametrize("seed", range(3))
def test_only_the_youngest_job_of_a_cycle_yields(length: int, seed: int) -> None:
    silos = "abcdefg"[:length]
    ages = random.Random(seed).sample(range(length), length)
    hub = Hub(*(job(age, runs=silos[place - 1], queued=silos[place]) for place, age in enumerate(ages)))
    assert hub.waiting_after(DEADLOCK_SECONDS - 1) == set()
    assert hub.waiting_after(1) == {str(length - 1)}
    assert hub.waiting_after(10 * STALL_SECONDS) == {str(length - 1)}


def test_a_younger_job_outside_the_cycle_keeps_its_place() -> None:
    hub = Hub(job(1, runs="a", queued="b"), job(2, runs="b", queued="a"), job(3, runs="c", queued="a"))
    assert hub.waiting_after(DEADLOCK_SECONDS) == {"2"}


def test_each_of_two_cycles_loses_its_youngest_job() -> None:
    first = job(1, runs="a", queued="b"), job(2, runs="b", queued="a")
    second = job(3, runs="c", queued="d"), job(4, runs="d", queued="c")
    assert Hub(*first, *second).waiting_after(DEADLOCK_SECONDS) == {"2", "4"}


def test_a_chain_that_ends_behind_other_workloads_is_no_deadlock() -> None:
    hub = Hub(job(1, runs="a", queued="b"), job(2, runs="b", queued="c"), job(3, runs="c", queued="z"))
    assert hub.waiting_after(10 * STALL_SECONDS) == set()


def test_a_cycle_that_the_queue_resolves_in_time_is_forgotten() -> None:
    older = job(1, runs="a", queued="b")
    hub = Hub(older, job(2, runs="b", queued="a"))
    hub.waiting_after(DEADLOCK_SECONDS - 1)
    hub.report(job(1, runs="", queued=""))
    hub.report(older)
    assert hub.waiting_after(DEADLOCK_SECONDS - 1) == set()
    assert hub.waiting_after(1) == {"2"}


def test_a_job_that_has_yielded_returns_when_the_older_job_trains() -> None:
    hub = Hub(job(1, runs="a", queued="b"), job(2, runs="b", queued="a"))
    assert hub.waiting_after(DEADLOCK_SECONDS) == {"2"}
    stopped = replace(hub.requests["2"], gated=frozenset(), running=frozenset(), queued=False, admitted=False)
    loading = replace(hub.requests["1"], gated=frozenset(), running=frozenset())
    hub.report(stopped, loading)
    assert hub.waiting_after(60) == {"2"}
    hub.report(replace(loading, trains=True, queued=False))
    assert hub.waiting_after(0) == set()


def test_a_job_that_has_yielded_returns_when_the_older_job_is_broken() -> None:
    hub = Hub(job(1, runs="a", queued="b"), job(2, runs="b", queued="a"))
    assert hub.waiting_after(DEADLOCK_SECONDS) == {"2"}
    hub.report(*(replace(one, gated=frozenset(), running=frozenset(), queued=False) for one in hub.requests.values()))
    assert "2" not in hub.waiting_after(STALL_SECONDS)


@pytest.mark.parametrize(("reason", "gated"), [("WaitingForQueuedSilos", {SILOS[0]}), ("", set())])
def test_a_round_that_waits_for_a_queued_silo_is_below_its_quorum(reason: str, gated: set[str]) -> None:
    world = started()  # three of its four silos make the quorum
    client = next(client for client in world.clients.values() if client["spec"]["silo"] == SILOS[0])
    client["status"]["conditions"][1] |= {"status": "False", "reason": "Queued"}
    world.serve("Evaluating", reason=reason)
    request = world.one_pass().turn.request
    assert (request.gated, request.trains) == (gated, not gated)


@pytest.mark.parametrize(("second_lacks", "yielding"), [("b", 1), ("", 0)])
def test_evictions_cost_a_turn_only_if_each_job_has_taken_the_others_room(second_lacks: str, yielding: int) -> None:
    first = replace(job(1, runs="ab", queued=""), lacks={"a": frozenset({"cpu"})})
    second = replace(job(2, runs="ab", queued=""), lacks=dict.fromkeys(second_lacks, frozenset({"cpu"})))
    hub = Hub(first, second)
    assert hub.waiting_after(STALL_SECONDS - 1) == set()
    assert len(hub.waiting_after(1)) == yielding
