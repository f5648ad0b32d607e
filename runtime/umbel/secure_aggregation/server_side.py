"""How updates reach the server's sum: in the clear, or under secure aggregation.

`aggregation_of` is the only place where the server and the simulation ask which of the two a job has. They get a
`ServerAggregation`, and make the same calls in both cases. Its counterpart in the silo is
`umbel.client.privacy.silo_aggregation`.

Masks cancel exactly, so they change no bit of a sum. A simulation therefore adds its updates in the clear, and takes
only the size of an upload and the precision of the sum from secure aggregation.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Protocol

from umbel.aggregation.query import Bytes
from umbel.aggregation.strategy import RoundStart, weighted
from umbel.common.contracts.protocol_features import CARRIES, CENSUS, SECURE_AGGREGATION
from umbel.core.coordinator import Coordinator
from umbel.core.global_model import GlobalModel
from umbel.core.host import Host
from umbel.job import FederatedJob
from umbel.privacy.terms import JobTerms
from umbel.rounds import actions as do
from umbel.secure_aggregation import scaling_rule
from umbel.secure_aggregation.masked_model import MaskedModel
from umbel.secure_aggregation.masked_rounds import MaskedRounds
from umbel.secure_aggregation.update_words import count_words
from umbel.tensors import codecs
from umbel.tensors.layout import Array, Layout
from umbel.wire import umbel_pb2 as pb
from umbel.wire import zstd

SendStep = Callable[[str, pb.SumStep], None]
ModelDigest = Callable[[do.SendTask], bytes]


def aggregation_of(job: FederatedJob) -> ServerAggregation:
    return SecureServer(job) if job.spec.privacy.secure_aggregation else PlainServer(job)


class ServerAggregation(Protocol):
    """The server's side of aggregation for one job. It has no state.

    Attributes:
        announced: The features that Welcome lists.
        required: The features that a client's Hello must list.
        needs_sha256: Whether the server has to compute the SHA-256 of each model that it serves.
        needs_unmasking: Whether a sum of a program's answers has to be unmasked before it is used.
    """

    announced: Sequence[str]
    required: Sequence[str]
    needs_sha256: bool
    needs_unmasking: bool

    def model(
        self, down: Layout, values: Bytes, arrays: Mapping[str, Array] | None = None, *, simulated: bool = False
    ) -> GlobalModel:
        """Creates the global model. The arguments are those of `GlobalModel`. Raises StrategyError."""

    def rounds(
        self, uid: str, coordinator: Coordinator, host: Host, send: SendStep, subject: ModelDigest
    ) -> RoundExchange:
        """Creates the `RoundExchange` for a coordinator. The arguments are those of `MaskedRounds`."""

    def refusal(self, features: Collection[str]) -> str | None:
        """Returns the RefusalReason for a client with these features that cannot send this model's updates."""

    def complete_welcome(self, welcome: pb.Welcome, model: GlobalModel) -> None:
        """Sets the fields of Welcome that depend on how updates are sent."""

    def upload_bytes(self, model: GlobalModel, cohort: Mapping[str, int], encoded: int) -> int:
        """Returns the size of an upload in a round with this cohort.

        Args:
            encoded: The size of the upload without masks.
        """


class RoundExchange(Protocol):
    """What the server exchanges with the silos in a round, besides tasks and results.

    The host passes on every action of the round engine, and calls `tick` after every event and at `wake_at`.

    Attributes:
        length: The size of an upload in the open attempt, or 0 if the model's layout determines the size.
    """

    length: int

    @property
    def wake_at(self) -> float | None:
        """The time at which `tick` is due, if there is one."""

    def act(self, action: do.Action) -> None:
        """Follows an action of the round engine."""

    def tick(self) -> None:
        """Acts on what has happened since the last call."""

    def joined(self, silo: str) -> None:
        """Resends what a silo may have missed while it was not connected.

        Args:
            features: The features in the silo's Hello.
        """

    def take(self, silo: str, step: pb.SumStep) -> bool:
        """Takes a silo's step of a secure sum. Returns False if the job's protocol has no such messages."""

    def header_fault(self, silo: str, header: pb.UpdateHeader, accepted: Collection[str]) -> str | None:
        """Returns the RejectReason for an upload with this header, or None if the upload is wanted.

        Args:
            accepted: The codecs in which a plain update may come over the silo's transport.
        """


class PlainServer:
    """The `ServerAggregation` of a job whose updates arrive in the clear."""

    announced: Sequence[str] = ()
    required: Sequence[str] = ()
    needs_sha256 = False
    needs_unmasking = False

    def __init__(self, job: FederatedJob) -> None:
        self._job = job

    def model(
        self, down: Layout, values: Bytes, arrays: Mapping[str, Array] | None = None, *, simulated: bool = False
    ) -> GlobalModel:
        return GlobalModel(self._job, down, values, arrays, simulated=simulated)

    def rounds(
        self, uid: str, coordinator: Coordinator, host: Host, send: SendStep, subject: ModelDigest
    ) -> RoundExchange:
        return PlainRounds(coordinator.model)

    def refusal(self, features: Collection[str]) -> str | None:
        return None

    def complete_welcome(self, welcome: pb.Welcome, model: GlobalModel) -> None:
        pass

    def upload_bytes(self, model: GlobalModel, cohort: Mapping[str, int], encoded: int) -> int:
        return encoded


class PlainRounds:
    """The `RoundExchange` of a job whose updates arrive in the clear. It only checks their headers."""

    length = 0
    wake_at: float | None = None

    def __init__(self, model: GlobalModel) -> None:
        self._model = model

    def act(self, action: do.Action) -> None:
        pass

    def tick(self) -> None:
        pass

    def joined(self, silo: str) -> None:
        pass

    def take(self, silo: str, step: pb.SumStep) -> bool:
        return False

    def header_fault(self, silo: str, header: pb.UpdateHeader, accepted: Collection[str]) -> str | None:
        compressed = header.codec in zstd.INSIDE
        codec = zstd.INSIDE.get(header.codec, header.codec)
        if codec not in accepted:
            return "MALFORMED"
        length = codecs.encoded_length(codec, self._model.query.reply)
        has_right_length = 0 < header.length < length if compressed else header.length == length
        if not has_right_length:
            return "WRONG_LENGTH"
        if header.steps_planned and header.steps_done > header.steps_planned:
            return "MALFORMED"
        return self._model.missing_scalar(header.scalars)


class SecureServer:
    """The `ServerAggregation` of a job with secure aggregation."""

    announced: Sequence[str] = (SECURE_AGGREGATION, CARRIES)
    required: Sequence[str] = (SECURE_AGGREGATION,)
    needs_sha256 = True
    needs_unmasking = True

    def __init__(self, job: FederatedJob) -> None:
        self._job = job

    def model(
        self, down: Layout, values: Bytes, arrays: Mapping[str, Array] | None = None, *, simulated: bool = False
    ) -> GlobalModel:
        model_class = GlobalModel if simulated else MaskedModel
        return model_class(self._job, down, values, arrays, simulated=simulated, may_refine=False)

    def rounds(
        self, uid: str, coordinator: Coordinator, host: Host, send: SendStep, subject: ModelDigest
    ) -> RoundExchange:
        return MaskedRounds(self._job, uid, coordinator=coordinator, host=host, send=send, subject=subject)

    def refusal(self, features: Collection[str]) -> str | None:
        if CARRIES not in features or CENSUS not in features:
            return "PROTECTION"
        # Each silo scales its own update, so it has to follow the server's rule.
        return None if scaling_rule.agrees(JobTerms.of(self._job), features) else "SCALING"

    def complete_welcome(self, welcome: pb.Welcome, model: GlobalModel) -> None:
        welcome.features.append(scaling_rule.name_rule(JobTerms.of(self._job)))
        # Uploads are largest in a fine round, in which a trained value takes two words; see `Accumulator.reset`.
        welcome.max_upload_bytes = 8 * count_words(model.query, model.strategy, fine=True)

    def upload_bytes(self, model: GlobalModel, cohort: Mapping[str, int], encoded: int) -> int:
        fine = RoundStart.of(0, weighted(cohort, model.weights), 0.0).unequal
        return 8 * count_words(model.query, model.strategy, fine=fine)
