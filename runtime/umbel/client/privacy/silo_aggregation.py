"""How a silo's results reach the server's sums: in the clear, or under secure aggregation.

`Protection` chooses the implementation once, from the terms that the silo has approved. The session and the tasks then
make the same calls in both cases. The secure implementation is in `umbel.client.privacy.masked_tasks`.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from umbel.client.protocol.current_link import Link
    from umbel.client.protocol.running_task import Reply, RunningTask
    from umbel.client.protocol.transfer import Transfer
    from umbel.core.questions.answering import Answer
    from umbel.wire import umbel_pb2 as pb


class SiloAggregation(Protocol):
    """The silo's side of aggregation.

    Attributes:
        features: The features that the silo announces in Hello.
        needs_buffer_values: Whether floating-point buffers are sent as values, even if the server has not asked for
            that.
    """

    features: Sequence[str]
    needs_buffer_values: bool

    def outdated(self, welcome: pb.Welcome) -> str:
        """Returns why the server's version of aggregation is not acceptable; empty if it is."""

    def join(self, job_uid: str) -> None:
        """Starts to work for a job. Raises CodeFault."""

    def declares(self, examples: int) -> None:
        """Notes the number of examples that the silo declares to the server."""

    async def take(self, link: Link, step: pb.SumStep) -> None:
        """Answers a step of a secure sum. Raises TransportError."""

    async def prepare(self, running: RunningTask) -> None:
        """Is called before a task begins. It may decline the task, or fix its number of steps."""

    async def received(self, transfer: Transfer, model: memoryview) -> None:
        """Is called with the bytes of a downloaded model, before they are decoded."""

    async def seal(self, running: RunningTask, reply: Reply, transfer: Transfer) -> Reply:
        """Returns an update or an evaluation in the form in which it is sent, or a decline."""

    def cancel(self, message: pb.Cancel) -> None:
        """Notes that the server has canceled a task."""

    async def settled(self, running: RunningTask) -> None:
        """Returns when the server needs nothing more from this silo to use the task's result."""

    def subject_of(self, name: str, payload: bytes) -> bytes:
        """Returns what `answer` needs to know of a program's question."""

    async def answer(self, link: Link, question: pb.Question, subject: bytes, plain: Answer) -> Answer | None:
        """Returns an answer in the form in which it is sent; None if it must not be sent."""


class PlainAggregation:
    """The `SiloAggregation` of a job without secure aggregation. Results are sent as they are."""

    features: Sequence[str] = ()
    needs_buffer_values = False

    def outdated(self, welcome: pb.Welcome) -> str:
        return ""

    def join(self, job_uid: str) -> None:
        pass

    def declares(self, examples: int) -> None:
        pass

    async def take(self, link: Link, step: pb.SumStep) -> None:
        pass

    async def prepare(self, running: RunningTask) -> None:
        pass

    async def received(self, transfer: Transfer, model: memoryview) -> None:
        pass

    async def seal(self, running: RunningTask, reply: Reply, transfer: Transfer) -> Reply:
        return reply

    def cancel(self, message: pb.Cancel) -> None:
        pass

    async def settled(self, running: RunningTask) -> None:
        pass

    def subject_of(self, name: str, payload: bytes) -> bytes:
        return b""

    async def answer(self, link: Link, question: pb.Question, subject: bytes, plain: Answer) -> Answer | None:
        return plain
