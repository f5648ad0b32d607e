"""Parses control messages of peers that may send anything."""

from google.protobuf.message import DecodeError, Message


def read[Received: Message](kind: type[Received], data: bytes) -> Received:
    """Returns the message. Bytes that are not a message give an empty one, which the service refuses: it is out of turn
    or belongs to no job."""
    try:
        return kind.FromString(data)
    except DecodeError:
        return kind()
