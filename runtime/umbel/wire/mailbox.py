"""A queue of messages with one reader. It is small while it is empty, since a server has two for each of its devices:
one `asyncio.Queue` would take 3 KiB."""

import asyncio


class Mailbox[T]:
    """A queue of messages with one reader."""

    __slots__ = ("_arrival", "_messages")

    def __init__(self) -> None:
        self._messages: list[T] = []
        self._arrival: asyncio.Future[None] | None = None  # set while the reader waits

    def __len__(self) -> int:
        return len(self._messages)

    def put(self, message: T) -> None:
        self._messages.append(message)
        if self._arrival is not None and not self._arrival.done():
            self._arrival.set_result(None)

    def __aiter__(self) -> Mailbox[T]:
        return self

    async def __anext__(self) -> T:
        """Waits for the next message. A mailbox has no end."""
        while not self._messages:
            self._arrival = asyncio.get_running_loop().create_future()
            await self._arrival
        return self._messages.pop(0)
