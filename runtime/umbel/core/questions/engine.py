"""Decides when a program's question goes to which silo, and when its job ends.

A question opens once every silo is connected. If it is not answered by all within the timeout, its attempt is abandoned
with all of its answers, and the next one opens when every silo is connected.

Without ``rounds.timeoutSeconds``, a question is extended while every silo that has not answered is still connected. As
in `umbel.rounds.extension`, a silo that has used up an extension gets none until it answers again.
"""

import math
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field

from umbel.common.contracts import job_states
from umbel.common.contracts.absence_timeout import patience_seconds
from umbel.core.questions.answering import Answer
from umbel.core.questions.collected_answers import CollectedAnswers
from umbel.job import Spec
from umbel.manifest.fields.rounds import DAY, GATHER_SECONDS
from umbel.manifest.resolve import gather_seconds, may_extend
from umbel.rounds import events as ev
from umbel.rounds import reasons
from umbel.rounds.members.membership import MAX_RESTARTS
from umbel.rounds.members.queues import Queues
from umbel.rounds.view import View, describe_extension, describe_queued
from umbel.sdk.questions import Refusal

MAX_MESSAGE = 1000  # characters


@dataclass
class ProgramProgress:
    """The progress of a program's job, which is saved so that it outlives the server's process.

    ``answered`` counts the sums so far, and ``active`` the seconds for which the job was not suspended.
    """

    answered: int = 0
    active: float = 0.0
    outcome: str = ""
    reason: str = ""
    message: str = ""


@dataclass
class OpenQuestion:
    """The question that the program is waiting for.

    ``deadline`` is None until the attempt opens. ``sent_to`` holds the silos whose current session has received it.
    ``requeued`` holds the silos that have come back from a queue during the attempt. ``extended_until`` is the
    latest end of an attempt that may be extended, and ``restarts`` counts the clients that have started again in it.
    """

    number: int
    answers: CollectedAnswers
    attempt: int = 1
    failures: int = 0
    deadline: float | None = None
    sent_to: set[str] = field(default_factory=set)
    requeued: set[str] = field(default_factory=set)
    extended_until: float = -math.inf
    restarts: Counter[str] = field(default_factory=Counter)


class QuestionEngine:
    """The state machine of a job with a program. It is to questions what the round engine is to rounds.

    With ``listed``, the manifest's silos are members from the start. Otherwise they become members when the operator
    says so. Call `advance` after every other change, and as time passes.
    """

    least_quorum = 1  # whatever the operator sets, a sum needs every silo

    def __init__(self, spec: Spec, saved: ProgramProgress, now: float, *, listed: bool, masked: bool = False) -> None:
        self.silos = frozenset(silo.name for silo in spec.silos)
        self.saved = saved
        self.masked = masked  # a sum of answers has to be unmasked
        self.timeout: float = spec.rounds.timeout_seconds
        self._open_timeout: float = self.timeout  # that of the open question or computation
        self._may_extend = may_extend(spec)
        self._has_timeout = spec.rounds.has_timeout
        self._overrun: set[str] = set()  # the silos that get no extension
        self._left_at: dict[str, float] = {}
        self.question: OpenQuestion | None = None
        self.progress = ""
        self._members = self.silos if listed else None
        self._connected: set[str] = set()
        self._queues = Queues()
        self._rounds = spec.rounds
        self._gather: float = gather_seconds(spec)
        self._active_deadline: float = spec.active_deadline_seconds
        self._suspended = spec.suspend
        self._now = now
        self._waiting_since = now
        self._computing_since = now

    @property
    def members_known(self) -> bool:
        return self._members is not None

    def is_member(self, silo: str) -> bool:
        return silo in (self._members or ())

    def would_change(self, name: str, value: float) -> bool:
        """Whether this value in a `SettingsEdited` differs from the one in use."""
        if name == "gatherSeconds":
            return self._gather != (GATHER_SECONDS if value == ev.UNSET else value)
        in_use = {"activeDeadlineSeconds": self._active_deadline, "timeoutSeconds": self.timeout}
        in_use["hasTimeout"] = self._has_timeout
        return name in in_use and value != in_use[name]

    def handle(self, event: ev.Event, now: float) -> None:
        """Takes an event of the operator."""
        self._pass_time(now)
        match event:
            case ev.MembersChanged():
                self._members = event.silos & self.silos
                self._connected &= self._members
            case ev.SettingsEdited():
                self._active_deadline = event.values.get("activeDeadlineSeconds", self._active_deadline)
                gather = event.values.get("gatherSeconds", self._gather)
                self._gather = GATHER_SECONDS if gather == ev.UNSET else gather
                self._has_timeout = bool(event.values.get("hasTimeout", self._has_timeout))
                self._set_timeout(event.values.get("timeoutSeconds", self.timeout))
            case ev.QueuedChanged() | ev.RequeuingChanged() | ev.ClientsCrashed():
                self._queues.take_report(event, self._connected, loaded_at=now + self.timeout)
            case ev.Suspended():
                self._suspended = True
                self._abandon()
            case ev.Resumed() if self._suspended:
                self._suspended = False
                self._computing_since = now
                self._waiting_since = now
            case ev.CannotContinue():
                self.end(job_states.FAILED, event.reason, event.message)

    def _set_timeout(self, seconds: float) -> None:
        """A longer timeout extends the open question or computation. A shorter one applies from the next."""
        if self.question is not None and self.question.deadline is not None and seconds > self._open_timeout:
            self.question.deadline += seconds - self._open_timeout
        self._open_timeout = max(self._open_timeout, seconds)
        self.timeout = seconds

    def joined(self, silo: str, *, reconnected: bool = True) -> None:
        self._connected.add(silo)
        if self.question is not None:
            self.question.sent_to.discard(silo)
            self.question.restarts[silo] += self.question.deadline is not None and not reconnected
            if self.question.deadline is not None and self._queues.is_queued(silo, self._now):
                self.question.requeued.add(silo)
        self._queues.note_join(silo)

    def left(self, silo: str) -> None:
        self._connected.discard(silo)
        self._left_at[silo] = self._now

    def ask(self, name: str, now: float) -> None:
        if not self.saved.outcome:
            self.question = OpenQuestion(self.saved.answered + 1, CollectedAnswers(name, self.silos))
            self._waiting_since = now

    def computes(self, now: float) -> None:
        """Notes that the program is alive, and has no open question."""
        self.question = None
        self._computing_since = now
        self._open_timeout = self.timeout

    def awaits(self, silo: str, number: int, attempt: int) -> bool:
        question = self.question
        if question is None or question.deadline is None:
            return False
        return (
            (question.number, question.attempt) == (number, attempt)
            and silo in question.answers.missing
            and self.is_member(silo)
        )

    def take(
        self, silo: str, number: int, attempt: int, answer: Answer | Refusal, now: float
    ) -> CollectedAnswers | None:
        """Returns the question's answers if this was the last answer. A masked sum stays open until `settle`."""
        if self.question is None or not self.awaits(silo, number, attempt):
            return None
        answers = self.question.answers
        answers.add(silo, answer)
        self._overrun.discard(silo)
        if answers.missing or (self.masked and answers.has_sum):
            return None
        self.settle(now)
        return answers

    def settle(self, now: float) -> None:
        """Counts the open question as answered. From now on, the timeout is for the program's own computation."""
        self.saved.answered += 1
        self.computes(now)

    def fail_attempt(self, why: str) -> None:
        """Abandons the open attempt, and ends the job after too many. Silos that went into a queue are no fault."""
        assert self.question is not None
        requeued = self._list_queued() | self.question.requeued
        missing = self.question.answers.missing
        # A masked sum fails as a whole if one silo leaves it.
        excused = bool(requeued) and (self.masked or missing <= requeued)
        self.question.failures += not excused
        times = self.question.failures
        if times >= self._rounds.max_consecutive_abandoned:
            self.end(
                job_states.FAILED, reasons.TOO_MANY_ABANDONED, f"{why}, {times} times in a row; a sum needs every silo"
            )
        self._abandon()

    def end(self, outcome: str, reason: str, message: str = "") -> None:
        if not self.saved.outcome:
            self.question = None
            self.saved.outcome = outcome
            self.saved.reason = reason
            self.saved.message = " ".join(message.split())[:MAX_MESSAGE]

    def advance(self, now: float) -> Iterable[str]:
        """Returns the silos to which the open question has to be sent now."""
        self._pass_time(now)
        if self.saved.outcome or self._suspended:
            return ()
        self._check_deadlines(now)
        question = self.question
        if question is not None and question.deadline is None and self._connected == self.silos:
            self._open_timeout = self.timeout
            question.deadline = now + self.timeout
            if self._may_extend and not self._has_timeout:
                question.extended_until = now + DAY
        if question is None or question.deadline is None:
            return ()
        due = (self._connected & question.answers.missing) - question.sent_to
        question.sent_to |= due
        return sorted(due)

    def _is_extended(self, question: OpenQuestion, now: float) -> bool:
        """Whether the timeout is over, and the sum can still be completed by silos that are working."""
        missing = question.answers.missing
        if question.deadline is None or not question.deadline <= now < question.extended_until:
            return False
        return bool(missing) and all(self._is_working(question, silo, now) for silo in missing)

    def _is_working(self, question: OpenQuestion, silo: str, now: float) -> bool:
        if silo in self._overrun or question.restarts[silo] > MAX_RESTARTS:
            return False
        return silo in self._connected or now < self._left_at.get(silo, -math.inf) + patience_seconds(self.timeout)

    def _list_queued(self) -> set[str]:
        return self._queues.list_queued(self._connected, self._now) & self.silos

    def _pass_time(self, now: float) -> None:
        if not self._suspended and not self.saved.outcome:
            self.saved.active += now - self._now
        self._now = now

    def _check_deadlines(self, now: float) -> None:
        question = self.question
        timeout = f"spec.rounds.timeoutSeconds ({self._open_timeout:.0f})"
        if self.saved.active >= self._active_deadline:
            message = f"the job was active for spec.activeDeadlineSeconds ({self._active_deadline:.0f})"
            self.end(job_states.FAILED, reasons.DEADLINE_EXCEEDED, message)
        elif question is None and now >= self._computing_since + self._open_timeout:
            message = (
                f"the program did not ask a question or finish within {timeout}; check for an infinite loop, or "
                "increase the timeout"
            )
            self.end(job_states.FAILED, reasons.PROGRAM_FAILED, message)
        elif question is not None and question.deadline is not None and now >= question.deadline:
            if self._is_extended(question, now):
                return
            if now >= question.extended_until > question.deadline:
                self._overrun |= question.answers.missing
                timeout = f"spec.rounds.timeoutSeconds ({DAY}, with its extension)"
            who = f"{len(question.answers.missing) or 'some'} of {len(self.silos)} silos"
            self.fail_attempt(f"{who} did not answer {question.answers.name} within {timeout}")

    def _abandon(self) -> None:
        question = self.question
        if question is not None and question.deadline is not None:
            self.question = OpenQuestion(
                question.number,
                CollectedAnswers(question.answers.name, self.silos),
                question.attempt + 1,
                question.failures,
            )
            self._waiting_since = self._now

    def view(self, now: float) -> View:
        question = self.question
        deadline = question.deadline if question else None
        phase, reason, message = self._describe(now)
        if question is not None and self._is_extended(question, now):
            deadline, reason, message = question.extended_until, reasons.EXTENDED, describe_extension("question")
        return View(
            phase=phase,
            round=question.number if question else self.saved.answered,
            attempt=question.attempt if question else 1,
            total=0,
            invited=0 if deadline is None else len(self.silos),
            connected=len(self._connected),
            members=len(self.silos),
            seconds_left=None if deadline is None else max(0.0, deadline - now),
            reason=reason,
            message=message,
            timeout=self.timeout,
            queued=len(self._list_queued()),
        )

    def _describe(self, now: float) -> tuple[str, str, str]:
        if self.saved.outcome:
            return self.saved.outcome, self.saved.reason, self.saved.message
        if self._suspended:
            return job_states.SUSPENDED, reasons.SUSPENDED, "spec.suspend is true"
        if self._members is None:
            return job_states.GATHERING, reasons.WAITING_FOR_MEMBER_LIST, "the list of members is not known yet"
        if self._connected == self.silos or (self.question is not None and self.question.deadline is not None):
            return job_states.TRAINING, reasons.PROGRAM_RUNNING, self.progress[:MAX_MESSAGE]
        queued = self._list_queued()
        if queued and queued == self.silos - self._connected:
            message = f"{describe_queued(len(queued))}; a sum needs all silos connected at the same time"
            return job_states.GATHERING, reasons.WAITING_FOR_QUEUED_SILOS, message
        gathering = now < self._waiting_since + self._gather
        message = f"{len(self._connected)} of {len(self.silos)} silos are connected; a sum needs all of them"
        return job_states.GATHERING, reasons.WAITING_FOR_MEMBERS if gathering else reasons.QUORUM_NOT_CONNECTED, message
