"""Converts a `ClosingUpdate` to and from the fields of an update's header."""

from typing import Any

from umbel.common.contracts.closing_round import ClosingUpdate
from umbel.wire import umbel_pb2 as pb


def write_closing(closing: ClosingUpdate | None) -> dict[str, Any]:
    """Returns keyword arguments for `UpdateHeader`."""
    return {"closing": True, **closing._asdict()} if closing else {}


def read_closing(header: pb.UpdateHeader) -> ClosingUpdate | None:
    return ClosingUpdate(*(getattr(header, name) for name in ClosingUpdate._fields)) if header.closing else None
