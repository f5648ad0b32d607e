"""What the network does to models and updates in a simulation: it encodes them, and their bytes are counted."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from umbel.aggregation.checks import ValueCheck
from umbel.core.global_model import GlobalModel
from umbel.core.round_record import RoundRecord
from umbel.core.task_batch import Bytes, TaskBatch, TrainedBatch
from umbel.job import FederatedJob
from umbel.secure_aggregation.server_side import aggregation_of
from umbel.tensors import codecs
from umbel.tensors.difference import Difference


@dataclass(frozen=True, slots=True)
class ReceivedReplies:
    """The replies of a batch of clients, as the server has received them.

    Attributes:
        replies: One row for each client.
        examined: The outcome of the server's checks for each row.
        errors: What `codecs.decode` returns for each row.
    """

    work: TaskBatch
    trained: TrainedBatch
    replies: Bytes
    examined: Sequence[ValueCheck]
    errors: Sequence[float]


class VirtualNetwork:
    """The network of a simulation. It encodes models and updates as a real one would, and counts their bytes.

    Attributes:
        down: The bytes of one broadcast.
        up: The bytes of one reply.
        sent: The number of replies since the last round's record.
        accepted: How many of these were accepted.
    """

    def __init__(self, job: FederatedJob, model: GlobalModel) -> None:
        self._model = model
        self._query = model.query
        self._model_codec = codecs.named(job.spec.compression.model)
        self._codec = codecs.named(job.spec.compression.updates)
        self._difference = Difference(model.query.down, model.query.up)
        self.down = codecs.encoded_length(self._model_codec, model.query.broadcast)
        self.up = codecs.encoded_length(self._codec, model.query.reply)
        self._encoded_bytes = self.up
        self._model_codec = "" if self._model_codec == codecs.INT4 else self._model_codec  # silos get the exact model
        self._aggregation = aggregation_of(job)
        self.open({})
        self.sent = 0
        self.accepted = 0
        self._fetched = 0
        self._encoded = False
        self._holders: set[str] = set()  # clients that have the newest broadcast
        self._behind: set[str] = set()  # clients that need only the difference to it

    def open(self, cohort: Mapping[str, int]) -> None:
        """Begins a round. Under secure aggregation the size of an upload depends on the cohort."""
        self.up = self._aggregation.upload_bytes(self._model, cohort, self._encoded_bytes)

    def broadcast(self) -> Bytes:
        """Returns a copy of a new broadcast, as clients get it."""
        self._behind = set() if self._model.difference is None else self._holders
        received = self._model.broadcast.copy()
        self._holders = set()
        if self._model_codec:
            codecs.as_sent(self._model_codec, self._query.broadcast, received)
            self._encoded = True
        return received

    def fetch(self, silos: Sequence[str], *, exact: bool) -> None:
        new = set(silos) - self._holders
        whole = self._query.broadcast.nbytes
        self._holders |= new
        short = len(new) if self._model_codec and not exact else len(new & self._behind)
        self._fetched += short * self.down + (len(new) - short) * whole

    def exactly(self, received: Bytes) -> Bytes:
        """Returns the newest broadcast as it was before encoding.

        Args:
            received: The last result of ``broadcast`` or of this method.
        """
        encoded = self._encoded
        self._encoded = False
        return self._model.broadcast.copy() if encoded else received

    def receive(self, work: TaskBatch, trained: TrainedBatch) -> ReceivedReplies:
        replies = trained.replies
        layout = self._query.reply
        if replies is None:
            replies = layout.rows(len(work.silos))
            self._difference.rows(trained.models, work.model, trained.gradients, replies, buffer_values=True)
        if self._codec == codecs.INT4:  # the participant has encoded them
            encoded = replies
            replies = layout.rows(len(work.silos))
            replies[:, layout.nbytes - self._encoded_bytes :] = encoded
        arrive = codecs.decode if self._codec == codecs.INT4 else codecs.as_sent
        errors = [arrive(self._codec, layout, reply) for reply in replies] if self._codec else [0.0] * len(replies)
        return ReceivedReplies(work, trained, replies, self._model.examine(replies), errors)

    def charge(self, record: RoundRecord) -> None:
        record.bytes_down = self._fetched
        record.bytes_up = self.sent * self.up
        record.bytes_saved = self.accepted * (self._query.reply.nbytes - self._encoded_bytes)
        self.sent = 0
        self.accepted = 0
        self._fetched = 0

    def to_json(self) -> dict[str, Any]:
        """Returns the traffic that no round has been charged with yet."""
        return {"sent": self.sent, "accepted": self.accepted, "fetchedBytes": self._fetched, "replyBytes": self.up}

    def restore(self, data: Mapping[str, Any]) -> None:
        self.sent = data["sent"]
        self.accepted = data["accepted"]
        self._fetched = data["fetchedBytes"]
        self.up = data["replyBytes"]
