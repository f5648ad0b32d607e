"""A simulated population with the real engine, at a cost that depends on the cohort only."""

from collections.abc import Sequence

from unit.rounds.play import job, make_full_update

from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds.engine import Engine
from umbel.rounds.members.population import Population
from umbel.rounds.members.selection import select

JOB = job(6, rounds={"updates": 5, "quorum": 4, "total": 2, "overSelection": 1.2}, evaluation={"everyRounds": 2})
BILLIONS = 8 * 10**9


class Everybody:
    """Notes which clients were asked for the number of their examples."""

    def __init__(self, size: int = BILLIONS) -> None:
        self.asked: list[str] = []
        self.members = Population(size, name="client-{}".format, examples=self.examples, panel=3, seed=0)
        self.engine = Engine(JOB, epoch=1, snapshot=None, members=self.members, now=0.0)

    def examples(self, names: Sequence[str]) -> list[int]:
        self.asked += names
        return [10] * len(names)

    def tell(self, event: ev.Event, now: float = 0.0) -> list[do.Action]:
        return self.engine.handle(event, now)

    def train(self, silo: str, round: int = 1) -> list[do.Action]:
        return self.tell(make_full_update(silo, round=round))


def opened(actions: Sequence[do.Action]) -> list[str]:
    (opening,) = [action for action in actions if isinstance(action, do.OpenRound)]
    invited = [action.silo for action in actions if isinstance(action, do.SendTask)]
    assert list(opening.cohort) == invited
    return invited


def test_only_invited_clients_are_asked_for_examples_and_held_in_memory() -> None:
    everybody = Everybody()
    invited = opened(everybody.tell(ev.Tick()))
    assert len(set(invited)) == 6
    assert sorted(everybody.asked) == sorted(invited)
    assert everybody.members.sessions.keys() == set(invited)
    assert everybody.engine.view(0.0).connected == BILLIONS


def test_a_simulated_round_closes_early_and_the_next_one_invites_others() -> None:
    everybody = Everybody()
    first = opened(everybody.tell(ev.Tick()))
    *_, last = [everybody.train(silo) for silo in first[:5]]
    assert any(isinstance(action, do.Commit) for action in last)
    second = opened(everybody.tell(ev.Committed(round=1, attempt=1)))
    assert not set(first) & set(second)


def test_clients_that_drop_out_are_not_waited_for() -> None:
    everybody = Everybody()
    invited = opened(everybody.tell(ev.Tick()))
    for silo in invited[:4]:
        everybody.train(silo)
    for silo in invited[4:]:
        everybody.tell(ev.Left(silo, session=1), now=20.0)
    (commit,) = [action for action in everybody.tell(ev.Tick(), now=35.0) if isinstance(action, do.Commit)]
    assert (commit.outcomes.full, commit.outcomes.lost) == (4, 2)


def test_the_same_panel_evaluates_every_time() -> None:
    members = Everybody().members
    panel = list(members.evaluators())
    assert len(panel) == 3
    members.select_cohort(5, by_examples=False, seed=0, round=7, attempt=1)
    assert list(members.evaluators()) == panel


def test_a_selection_by_examples_is_the_one_among_silos() -> None:
    examples = {f"client-{number}": 1 + number**2 for number in range(40)}
    members = Population(
        40, name="client-{}".format, examples=lambda names: [examples[name] for name in names], panel=3, seed=0
    )
    chosen = members.select_cohort(5, ["client-39"], by_examples=True, seed=0, round=1, attempt=1)
    del examples["client-39"]
    assert chosen == select(examples, 5, by_examples=True, seed=0, round=1, attempt=1)
