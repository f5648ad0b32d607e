"""Carries pickled messages between a script's process and its client, in time that is linear in their size.

`multiprocessing.connection` allocates the whole rest of a message for each piece that it reads. That is quadratic if
the allocator overwrites freed memory, as it does in a server's pod.
"""

import pickle
import select
import socket
from typing import Any

import numpy as np

LENGTH = np.dtype("<u8")


class ScriptConnection:
    """One end of a pair of sockets. An array is sent from its own memory, and arrives read-only if it was so.

    A message is the number of its parts, their lengths, the pickle, and the contents of its arrays.
    """

    def __init__(self, end: socket.socket) -> None:
        end.setblocking(True)  # whatever default timeout the user's code has set
        self._socket = end
        self._poll = select.poll()
        self._poll.register(end, select.POLLIN)

    def send(self, message: object) -> None:
        arrays: list[pickle.PickleBuffer] = []
        pickled = pickle.dumps(message, protocol=5, buffer_callback=arrays.append)
        contents = [array.raw() for array in arrays]
        head = np.array([1 + len(contents), len(pickled), *map(len, contents)], LENGTH)
        self._socket.sendall(head.tobytes() + pickled)
        for part in contents:
            self._socket.sendall(part)

    def receive(self) -> Any:
        """Returns the next message. Raises EOFError if the other end is closed."""
        (count,) = np.frombuffer(self._read(LENGTH.itemsize), LENGTH).tolist()
        lengths = np.frombuffer(self._read(count * LENGTH.itemsize), LENGTH).tolist()
        pickled, *contents = map(self._read, lengths)
        return pickle.loads(pickled, buffers=contents)  # noqa: S301  # both ends run the job's own code

    def has_message(self, seconds: float = 0.0) -> bool:
        """Whether a message or the end of the connection arrives within this time."""
        return bool(self._poll.poll(seconds * 1000))

    def close(self) -> None:
        self._socket.close()

    def _read(self, size: int) -> memoryview:
        whole = rest = np.empty(size, np.uint8).data
        while rest:
            received = self._socket.recv_into(rest)
            if not received:
                raise EOFError
            rest = rest[received:]
        return whole
