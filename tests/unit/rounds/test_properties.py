"""The invariants of the engine under any sequence of events."""

import json
from collections import Counter

from hypothesis import given, settings
from hypothesis import strategies as st
from unit.rounds.play import Play, job, of

from umbel.rounds import actions as do
from umbel.rounds import events as ev

SILOS = [f"s{i}" for i in range(5)]
silo = st.sampled_from([*SILOS, "stranger"])
rounds, attempts, session = st.integers(0, 3), st.integers(1, 3), st.integers(1, 12)
examples, flag = st.integers(1, 20), st.booleans()

# An alternative is listed twice so that it is drawn more often.
event = st.one_of(
    st.builds(ev.Joined, silo, session, examples),
    st.builds(ev.Joined, silo, session, examples),
    st.builds(ev.Declared, silo, session, examples),
    st.builds(ev.Left, silo, session),
    st.builds(ev.UpdateSpoiled, silo, rounds, attempts, st.sampled_from(["TRUNCATED", "NOT_FINITE"])),
    st.builds(ev.Declined, silo, rounds, attempts, flag, st.sampled_from(["DECLINE_ERROR", "DECLINE_NOT_ELIGIBLE"])),
    st.builds(ev.MembersChanged, st.frozensets(st.sampled_from(SILOS), min_size=2)),
    st.builds(ev.QueuedChanged, st.frozensets(silo)),
    st.builds(lambda total: ev.SettingsEdited({"total": total}), st.integers(0, 4)),
    st.builds(lambda quorum: ev.SettingsEdited({"updates": 4, "quorum": quorum}), st.integers(3, 4)),
    st.builds(lambda limit: ev.SettingsEdited({"activeDeadlineSeconds": limit}), st.floats(1000, 100_000)),
    st.sampled_from([ev.Suspended(), ev.Resumed(), ev.Resumed(), ev.Tick()]),
)
# Steps that refer to the open round, so that most sequences make progress. They are filled in from the engine's view
# when they are sent.
current = st.sampled_from(["update", "update", "update", "evaluate", "evaluate", "committed", "failed", "evaluated"])
acted = st.tuples(current, silo, st.integers(0, 6))
whole = st.sampled_from(["everybody joins", "everybody updates", "the shell answers", "everybody evaluates"])
step = st.one_of(event, acted, acted, whole, whole, st.floats(0.1, 120.0))
# Hypothesis prefers short lists; the interesting ones are long.
steps = st.lists(step, min_size=40, max_size=80)
Sequence = list[ev.Event | tuple[str, str, int] | str | float]


class Watched(Play):
    """Checks every call of the engine as it is made. ``tasks``: round and attempt of each silo's last training."""

    def __init__(self, mode: str) -> None:
        self.tasks: dict[str, tuple[int, int]] = {}
        self.folded: Counter[tuple[int, int, str]] = Counter()
        self.weights: dict[str, int] = {}
        self.live: dict[str, int] = {}
        self.committed_rounds = 0
        self.opened: set[tuple[int, int]] = set()
        super().__init__(job(5, rounds={"updates": 4, "total": 3, "mode": mode}, privacy={"minExamples": 20}))

    def tell(self, event: ev.Event) -> list[do.Action]:
        ended = self.phase in ("Complete", "Failed")
        actions = super().tell(event)
        self.answered(event, actions)
        self.note_sessions(event, of(actions, do.EndSession))
        for action in actions:
            self.check(action)
        if ended:
            assert all(isinstance(a, do.Reject | do.EndSession) for a in actions)
        wake = self.engine.wake_at
        assert wake is None or wake > self.now, "a Tick that changes nothing would be asked for again and again"
        snapshot = self.engine.snapshot()
        assert json.loads(json.dumps(snapshot)) is not None
        return actions

    def note_sessions(self, event: ev.Event, ended: list[do.EndSession]) -> None:
        """``live``: the sessions that were taken in and have not ended since."""
        gone = {(e.silo, e.session) for e in ended}
        if isinstance(event, ev.Left):
            gone.add((event.silo, event.session))
        if isinstance(event, ev.Joined) and (event.silo, event.session) not in gone:
            self.live[event.silo] = event.session
        self.live = {silo: number for silo, number in self.live.items() if (silo, number) not in gone}

    @staticmethod
    def answered(event: ev.Event, actions: list[do.Action]) -> None:
        answers = of(actions, do.Fold) + of(actions, do.Reject) + of(actions, do.CountEvaluation)
        asked = isinstance(event, ev.UpdateArrived | ev.EvaluationArrived)
        assert len(answers) == (1 if asked else 0)

    def check(self, action: do.Action) -> None:
        match action:
            case do.OpenRound():
                assert action.round == self.committed_rounds + 1
                assert (action.round, action.attempt) not in self.opened
                assert len(action.cohort) >= 3
                assert "stranger" not in action.cohort
                self.opened.add((action.round, action.attempt))
                self.weights = {}
            case do.Fold():
                self.folded[action.round, action.attempt, action.silo] += 1
                assert self.folded[action.round, action.attempt, action.silo] == 1
                self.weights[action.silo] = action.examples
            case do.Commit():
                assert action.round == self.committed_rounds + 1
                assert len(self.weights) >= 3
                assert sum(self.weights.values()) >= 20
                assert action.outcomes.full + action.outcomes.partial == len(self.weights)
                assert 0 <= action.outcomes.queued <= action.outcomes.lost
            case do.SendTask() | do.SendWrapUp() | do.SendCancel():
                assert action.session == self.live[action.silo]
                if isinstance(action, do.SendTask) and not action.evaluation:
                    self.tasks[action.silo] = (action.round, action.attempt)
            case do.Release():
                assert action.round == self.committed_rounds
            case _:
                pass

    def perform(self, sequence: Sequence) -> None:
        for item in sequence:
            match item:
                case float():
                    self.wait(item)
                case tuple():
                    self.act(*item)
                case str():
                    self.together(item)
                case _:
                    self.tell(item)

    def together(self, what: str) -> None:
        if what == "everybody joins":
            self.tell(ev.Resumed())
            self.tell(ev.MembersChanged(frozenset(SILOS)))
            self.join(*SILOS)
        for silo in SILOS:
            if what == "everybody updates":
                self.act("update", silo, 5)
            elif what == "everybody evaluates":
                self.act("evaluate", silo, 5)
        if what == "the shell answers":
            self.act("committed", "s0", 0)
            self.act("evaluated", "s0", 0)

    def act(self, what: str, silo: str, n: int) -> None:
        view = self.engine.view(self.now)
        match what:
            case "update":
                # An odd n answers the silo's own last task, which may be stale. An n below 5 gives a partial update.
                token = self.tasks.get(silo, (1, 1)) if n % 2 else (view.round, view.attempt)
                self.tell(ev.UpdateArrived(silo, 1, *token, min(n, 5), 5, False, 1.0, {}))
            case "evaluate":
                self.tell(ev.EvaluationArrived(silo, 1, view.round, view.attempt, n, {}))
            case "committed":
                self.committed_rounds += view.phase == "Closing"
                self.tell(ev.Committed(view.round, view.attempt))
            case "failed":
                self.tell(ev.CommitFailed(view.round, view.attempt, "CheckpointFailed"))
            case "evaluated":
                self.tell(ev.Evaluated(view.round, {"loss": 1.0}))


modes = st.sampled_from(["Synchronous", "Buffered"])


@settings(max_examples=120)
@given(steps, modes)
def test_any_sequence_of_events_keeps_the_invariants(sequence: Sequence, mode: str) -> None:
    play = Watched(mode)
    play.join(*SILOS)
    play.perform(sequence)


@settings(max_examples=80)
@given(steps, modes)
def test_a_restart_at_any_time_keeps_committed_and_unreleased_rounds(sequence: Sequence, mode: str) -> None:
    play = Watched(mode)
    play.join(*SILOS)
    play.perform(sequence)
    owed = play.engine.snapshot()["awaiting"]
    later = play.restart()
    later.tell(ev.Resumed())
    later.tell(ev.MembersChanged(frozenset(SILOS)))
    later.join(*SILOS)
    later.wait(60)
    opened = of(later.done, do.OpenRound)
    assert all(action.round == play.committed_rounds + 1 for action in opened)
    if owed:
        assert of(later.done, do.OpenEvaluation) or of(later.done, do.Release)
        assert not opened
