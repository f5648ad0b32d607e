"""The round engine is a pure state machine: events and the time go in, and actions come out.

What goes wrong in a federation is mostly a matter of order: an update that arrives just after the deadline, or a
restart during a commit. The engine does no IO and reads no clock, so tests can play such orders by the thousand, and a
simulation can run the same decisions in virtual time.

It promises that a job ends with a reason, and that a restart from its snapshot loses at most the open round.

    Gathering ──► Training ──► Closing ──► Evaluating ──► Releasing ──► Gathering … Complete | Failed
        ▲             │ abandoned  │ failed      │ suspended
        └─────────────┴────────────┴─────────────┘

`Engine.handle` first writes what the event says into the state (`handlers`). Then it goes on to the next phases as far
as it can (`transitions`). The caller carries out the returned actions in their order.
"""

from collections.abc import Collection, Mapping
from typing import Any

from umbel.job import FederatedJob
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds import extension, handlers, preflight, queued_silos, transitions
from umbel.rounds.attempt import Attempt, CohortMember, TrainingTask, scale_of_update
from umbel.rounds.members.membership import Membership
from umbel.rounds.members.overruns import Overruns
from umbel.rounds.state import Phase, State
from umbel.rounds.view import View, view_of

UNSAVED_SECONDS = 60.0  # the most active time that a crash may lose


class Engine:
    """The state machine that runs the rounds of one job.

    The caller sends a `Tick` to start the engine, and another `Tick` at ``wake_at`` if no event comes earlier.

    Args:
        job: The resolved job.
        epoch: The server epoch.
        snapshot: What `snapshot` returned in an earlier process, or None for a new job.
        members: None if the members are not known yet, so that no round opens before `MembersChanged`. A simulation
            passes a `Population`.
        masked: Whether sums have to be unmasked.
    """

    def __init__(
        self,
        job: FederatedJob,
        *,
        epoch: int,
        snapshot: Mapping[str, Any] | None,
        members: frozenset[str] | Membership | None,
        now: float,
        masked: bool = False,
    ) -> None:
        self.epoch = epoch
        # The cache of `wake_at`, or None if it is out of date. The tuple is there since that time may be None too.
        self._wake: tuple[float | None] | None = (now,)
        self._state = State(job, epoch=epoch, snapshot=snapshot, members=members, now=now, masked=masked)
        self._saved_seconds = self._state.saved.active_seconds

    def handle(self, event: ev.Event, now: float) -> list[do.Action]:
        state = self._state
        state.actions = []
        if now > state.now:
            self._pass_time(now)
        handlers.handle(state, event)
        transitions.advance(state)
        state.actions += state.membership.take_dismissed()
        self._request_save_if_due()
        self._wake = None
        return state.actions

    def note_script_rounds(self, rounds: int) -> None:
        """Notes the length of the script's loop on the sample, which only the job's status uses."""
        self._state.saved.script_rounds = rounds

    def note_model_request(self, silo: str) -> None:
        """Notes that a member has accepted its task. No transition can follow, so this skips the cost of an event."""
        self._state.membership.confirm_task(silo)

    @property
    def wake_at(self) -> float | None:
        """The time at which the next `Tick` is due if no event comes before; None: never."""
        if self._wake is None:
            self._wake = (self._next_wake(),)
        return self._wake[0]

    def _pass_time(self, now: float) -> None:
        state = self._state
        if not state.settings.suspended and not state.saved.outcome:
            state.saved.active_seconds += now - state.now
            if state.membership.queues:
                queued_silos.count_time(state, now - state.now)
        state.now = now

    def _request_save_if_due(self) -> None:
        """Ask the caller to save the state if that is due. `Release` and `Finish` save it anyway.

        While a commit is pending nothing is saved, because the older state would overwrite the commit's checkpoint.
        """
        state = self._state
        if state.phase is Phase.CLOSING:
            return
        unsaved = state.saved.active_seconds - self._saved_seconds
        if not state.unsaved and unsaved < UNSAVED_SECONDS - transitions.CLOCK_ROUNDING:
            return
        state.note_round_waits()
        if not any(isinstance(action, do.Release | do.Finish) for action in state.actions):
            state.actions.append(do.SaveState())
        state.unsaved = False
        self._saved_seconds = state.saved.active_seconds

    def _next_wake(self) -> float | None:
        state = self._state
        wake = transitions.next_wake(self._state)
        if state.saved.outcome or state.settings.suspended or state.phase is Phase.CLOSING:
            return wake
        save_at = state.now + UNSAVED_SECONDS - (state.saved.active_seconds - self._saved_seconds)
        return min(save_at, wake) if wake is not None else save_at

    # ---- questions of the caller

    @property
    def members_known(self) -> bool:
        return self._state.membership.members is not None

    @property
    def least_quorum(self) -> int:
        """The quorum below which no `SettingsEdited` can go."""
        return self._state.settings.least_quorum

    def would_change(self, name: str, value: float) -> bool:
        """Whether this value in a `SettingsEdited` differs from the one in use."""
        return self._state.settings.would_change(name, value)

    @property
    def trainers(self) -> int:
        """The number of members that are no test silos."""
        return self._state.membership.quorum_member_count()

    @property
    def listed_trainers(self) -> int:
        """The number of training silos in spec.silos. One that is suspended, or has not approved, is no member."""
        return self._state.settings.training_silos

    @property
    def closing_round(self) -> int:
        """The scripts' closing round once it is committed; otherwise 0."""
        saved = self._state.saved
        return saved.closing_round if saved.is_closed else 0

    @property
    def total(self) -> int:
        return self._state.settings.total

    @property
    def timeout(self) -> float:
        """The timeout of a round, including edits while the job runs."""
        return self._state.settings.timeout

    @property
    def loading_seconds(self) -> float:
        """How long a connected silo may take to load its data."""
        membership = self._state.membership
        return membership.timeout + membership.loading_extension

    @property
    def patience(self) -> float:
        """See `umbel.common.contracts.absence_timeout.patience_seconds`."""
        return self._state.settings.patience

    @property
    def idle_seconds(self) -> float:
        """The total of `RoundRecord.idle_seconds` since the engine's start."""
        return self._state.idle_seconds

    @property
    def away_seconds(self) -> float:
        """The total of `RoundRecord.away_seconds` since the engine's start."""
        return self._state.away_seconds

    @property
    def allows_pauses(self) -> bool:
        return queued_silos.applies(self._state)

    @property
    def paused(self) -> frozenset[str]:
        return frozenset(self._state.membership.queues.paused)

    def list_paused_without_work(self) -> frozenset[str]:
        """Returns the paused silos for which the job has no work."""
        return self.paused.difference(queued_silos.list_awaited(self._state))

    def list_crash_loops(self) -> set[str]:
        """Returns the absent silos whose clients keep crashing."""
        return self._state.membership.queues.list_crash_loops()

    def seconds_to_upload(self, now: float) -> float:
        """Returns how long the open round still takes the update of a connected silo."""
        state = self._state
        attempt = state.attempt if state.phase is Phase.TRAINING else None
        return max(0.0, extension.round_ends_at(state, attempt) - now) if attempt else 0.0

    def preflight_is_due(self) -> bool:
        return preflight.is_due(self._state)

    def is_connected(self, silo: str) -> bool:
        return self._state.membership.is_connected(silo)

    def is_member(self, silo: str) -> bool:
        """False for every silo until the list of members is known."""
        return self._state.membership.is_member(silo)

    def check_upload(self, silo: str, epoch: int, round: int, attempt: int) -> tuple[str, str] | None:
        """Returns None if an upload that is about to start can count, or else the (code, reason) to answer with."""
        return handlers.check_upload(self._state, silo, epoch, round, attempt)

    def awaits_evaluation(self, silo: str) -> bool:
        evaluation = self._state.evaluation
        return self._state.phase is Phase.EVALUATING and evaluation is not None and silo in evaluation.awaited

    def scale_of(self, event: ev.UpdateArrived) -> float:
        """Returns the factor for the trained components of this update, if the engine accepts it."""
        attempt = self._state.attempt
        return scale_of_update(self._state.settings, event, attempt.round if attempt else event.round) or 1.0

    def is_early(self, event: ev.UpdateArrived) -> bool:
        """Whether an update can count, but only in the next round. The caller keeps it until that is open."""
        return self._state.phase is not Phase.TRAINING and event.silo in self.still_training()

    def still_training(self) -> Collection[str]:
        """Returns the members that train although no round is open. There are some in buffered mode only."""
        return self._state.get_stragglers()

    @property
    def oldest_round(self) -> int:
        """The round of the oldest earlier task whose update may count in the latest attempt; 0 if there is none."""
        return self._state.attempt.oldest_round if self._state.attempt else 0

    def earlier_models(self) -> set[int]:
        """Returns the versions of the model with which `still_training` members began."""
        attempt = self._state.attempt
        return {attempt.get_task(silo).round - 1 for silo in self.still_training()} if attempt else set()

    def snapshot(self) -> dict[str, Any]:
        """Returns what must survive a restart, ready for JSON. While a commit is pending, save `snapshot_after_commit`
        instead."""
        return self._state.saved.to_json()

    def snapshot_after_commit(self) -> dict[str, Any]:
        """Returns what `snapshot` will return once the pending commit has succeeded. It belongs into the checkpoint."""
        state = self._state
        if state.phase is not Phase.CLOSING or state.attempt is None or state.outcomes is None:
            raise RuntimeError("no commit is pending")
        return state.saved.after_commit(state.attempt.number, state.attempt.planned, state.outcomes).to_json()

    def export_transient_state(self) -> dict[str, Any]:
        """Returns what a server forgets in a restart, ready for JSON. A simulation saves it beside
        `snapshot_after_commit`, so that it resumes to the same bits."""
        return _export_transient_state(self._state)

    def restore_transient_state(self, data: Mapping[str, Any]) -> None:
        _restore_transient_state(self._state, data)

    def view(self, now: float) -> View:
        return view_of(self._state, now)


def _export_transient_state(state: State) -> dict[str, Any]:
    """Returns the state that the snapshot lacks. Call this method while a commit is pending.

    ``training`` has the stragglers of buffered mode, with their tasks.
    """
    attempt = state.attempt
    training = []
    assert attempt is not None
    for silo, member in state.get_stragglers().items():
        task = attempt.get_task(silo)
        task_fields = [task.round, task.number, task.deadline, task.wrap_up_at, task.wrapped_up, task.paused]
        if task.extension:
            task_fields += [task.timeout, task.extension]
        training.append([silo, member.examples, task_fields])
    overruns = {"overruns": state.membership.overruns.to_json()} if state.membership.overruns != Overruns() else {}
    return {"atTarget": sorted(state.at_target), "training": training, **overruns}


def _restore_transient_state(state: State, data: Mapping[str, Any]) -> None:
    """Restores the result of `_export_transient_state` in a new engine that has the snapshot of the same commit."""
    state.at_target = set(data["atTarget"])
    state.membership.overruns = Overruns.from_json(data.get("overruns", {}))
    state.evaluate_at_once = True
    # This stands in for the committed attempt. It only hands its stragglers to the next one, so it needs no quorum.
    cohort = {silo: CohortMember(examples) for silo, examples, _ in data["training"]}
    attempt = Attempt(
        round=state.saved.committed,
        number=state.saved.committed_attempt,
        deadline=state.now,
        wrap_up_at=state.now,
        goal=0,
        quorum=0,
        cohort=cohort,
    )
    attempt.closed_at = state.now
    attempt.continues = bool(cohort)
    tasks: dict[tuple[Any, ...], TrainingTask] = {}  # members that were invited together share one
    for silo, _, task_fields in data["training"]:
        *timing, wrapped_up, paused = task_fields[:6]
        task = TrainingTask(*timing, wrapped_up=wrapped_up, paused=paused)
        task.timeout, task.extension = task_fields[6:] or (task.timeout, 0.0)
        attempt.own_tasks[silo] = tasks.setdefault(tuple(task_fields), task)
    state.attempt = attempt
