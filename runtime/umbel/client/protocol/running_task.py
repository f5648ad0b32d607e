"""A task from the server, and the work that the silo does for it. The work may outlive the task: see `reuse`."""

import asyncio
import copy
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from umbel.client.protocol.reuse import EarlierWork
from umbel.wire import umbel_pb2 as pb

Reply = pb.UpdateHeader | pb.Evaluation | pb.Decline  # the message that tells the server the result of a task


@dataclass(eq=False)
class TaskWork:
    """One call of the user's code, for one round and one model. Times are on the event loop's clock.

    ``call`` has the plain result, and is None until the model has arrived. ``stopping`` means that the user's code has
    to return soon, and ``dropped`` that nobody wants the result any more. ``storing`` stores the silo's state while the
    update travels, and has a decline as its result if that fails.
    """

    asked_at: float = 0.0
    began_at: float = 0.0  # later, if an earlier call was still running
    due_at: float = 0.0  # the deadline of its first task; it moves only if a timeout is raised
    round_seconds: float = 0.0  # the job's timeout of a round, as far as it is known
    call: asyncio.Task[Reply] | None = None
    stopping: bool = False
    was_stopped: bool = False  # `stopping`, at the moment when the call returned
    dropped: bool = False
    refused: bool = False  # the server or the silo's own checks have found a fault in the result
    was_late: bool = False
    storing: asyncio.Future[pb.Decline | None] | None = None
    steps: int | None = None  # see `RunningTask.repeat`
    lead_seconds: float = 0.0  # how long before a deadline it stops, so that its upload arrives
    _on_stop: Callable[[], None] = lambda: None

    @property
    def result(self) -> Reply | None:
        call = self.call
        return call.result() if call and call.done() and not call.cancelled() and not call.exception() else None

    @property
    def has_failed(self) -> bool:
        call_has_ended = self.call is not None and self.call.done()
        return self.dropped or self.refused or (call_has_ended and isinstance(self.result, pb.Decline | None))

    def listen(self, on_stop: Callable[[], None]) -> None:
        """Calls ``on_stop`` whenever `stopping` or `dropped` becomes true, and at once if one of them is."""
        self._on_stop = on_stop
        if self.stopping:
            on_stop()

    def stop(self) -> None:
        self.stopping = True
        self._on_stop()

    def drop(self) -> None:
        self.dropped = True
        self.stop()


@dataclass(eq=False)
class RunningTask:
    """A task from the server, together with how far the client is with it.

    ``deadline`` is a time on the event loop's clock. ``reply`` is the result as it is sent, once there is one.
    ``closed`` means that the server does not take it any more. ``sent`` means that the whole update was sent, and the
    server has not answered yet. ``compressed`` holds the update in pieces once zstd has been tried, and is empty if
    that did not make it shorter.
    """

    task: pb.Task
    deadline: float
    work: TaskWork = field(default_factory=TaskWork)
    reply: Reply | None = None
    closed: bool = False
    sent: bool = False
    may_have_arrived: bool = False  # the last byte of a result has been handed to a connection
    answered: bool = False  # the server has given its final answer to the reply
    compressed: list[memoryview] | None = None
    masked: Callable[[], Iterator[memoryview]] | None = None  # yields the update under secure aggregation
    model_sha256: bytes = b""  # of a stored evaluation's model, which need not be in the buffer
    fetching: bool = False  # the model is being downloaded
    upload_began: float | None = None  # of an update that the server has not answered

    def is_same(self, task: pb.Task) -> bool:
        """Whether the server has sent this task again, as it does in a new session."""
        return task.epoch == self.task.epoch and self.is_for(task.phase, task.round, task.attempt)

    @property
    def may_be_in_sum(self) -> bool:
        """Whether the client is done with sending a result that the server may have accepted."""
        return isinstance(self.reply, pb.UpdateHeader | pb.Evaluation) and (self.answered or self.closed)

    @property
    def not_eligible(self) -> bool:
        """Whether the task was declined by the silo's own eligibility rules."""
        return isinstance(self.reply, pb.Decline) and self.reply.reason == pb.DECLINE_NOT_ELIGIBLE

    def is_for(self, phase: int, round_: int, attempt: int) -> bool:
        return (self.task.phase, self.task.round, self.task.attempt) == (phase, round_, attempt)

    def describe_work(self) -> EarlierWork:
        """Returns the facts from which `reuse.can_reuse` decides."""
        work = self.work
        update = work.result
        is_partial = isinstance(update, pb.UpdateHeader) and (
            update.steps_done < update.steps_planned if update.steps_planned else update.cut_short
        )
        # A partial update is reused unless the new task allows more time than this work had.
        allowed = work.due_at - work.asked_at if is_partial else None
        return EarlierWork(self.task, failed=work.call is None or work.has_failed, cut_short_after=allowed)

    @property
    def may_send_partial(self) -> bool:
        """False also for the repeat of a sum that was unmasked: two sums must not differ in one silo's progress."""
        return self.task.phase == pb.TRAIN and self.task.accepts_partial and self.work.steps is None

    def wrap_up(self) -> None:
        """Stops the training early, so that its partial result is sent. Does nothing if the job takes no partial
        updates, because the training may still finish in time."""
        if self.may_send_partial:
            self.work.stop()

    def repeat(self, steps: int) -> None:
        """Makes the training do as many steps as an earlier attempt, whatever the time; 0: all."""
        self.work.steps = steps
        # This takes back a wrap-up that has come meanwhile, but not a cancellation.
        self.work.stopping = self.work.dropped

    def address[AnyReply: Reply](self, reply: AnyReply) -> AnyReply:
        """Returns a copy of a result as the answer to this task. It may have been made for an earlier attempt."""
        addressed = copy.copy(reply)
        addressed.attempt = self.task.attempt
        if isinstance(addressed, pb.UpdateHeader | pb.Evaluation):
            addressed.epoch = self.task.epoch
        return addressed

    def declined(self, reason: pb.DeclineReason) -> pb.Decline:
        task = self.task
        return pb.Decline(round=task.round, attempt=task.attempt, phase=task.phase, reason=reason)
