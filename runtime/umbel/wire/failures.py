"""The protocol's `Failure`, to and from Umbel's own."""

from umbel.common.contracts.failure_report import Failure
from umbel.wire import umbel_pb2 as pb


def to_message(failure: Failure) -> pb.Failure:
    return pb.Failure(reason=failure.reason, exception=failure.exception, code=failure.code)


def from_message(message: pb.Failure) -> Failure | None:
    """Returns None if the field is not set, or has a reason that only a later version knows."""
    return Failure.read({"reason": message.reason, "exception": message.exception, "code": message.code})
