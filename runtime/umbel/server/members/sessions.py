"""The open sessions with clients, and which silos have stored the final model."""

import itertools
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from umbel.server.members.handover import Handover
from umbel.server.members.waker import Waker
from umbel.server.telemetry.fleet import Fleet
from umbel.server.telemetry.silo_table import SiloTable
from umbel.wire import umbel_pb2 as pb
from umbel.wire.mailbox import Mailbox


@dataclass(eq=False, slots=True)
class Channel:
    """The outgoing messages of one session.

    Attributes:
        model_codec: The encoding in which the client gets the model.
        queue: The messages to send. ``None`` ends the session.
    """

    silo: str
    number: int
    model_codec: str = ""
    queue: Mailbox[pb.ServerMessage | None] = field(default_factory=Mailbox)
    told_finished: bool = False
    refused: bool = False

    def send(self, message: pb.ServerMessage) -> None:
        self.queue.put(message)

    def end(self, refusal: pb.Refused | None = None) -> None:
        if refusal is not None:
            self.refused = True
            self.queue.put(pb.ServerMessage(refused=refusal))
        self.queue.put(None)

    def __aiter__(self) -> Channel:
        return self

    async def __anext__(self) -> pb.ServerMessage:
        message = await anext(self.queue)
        if message is None:
            raise StopAsyncIteration
        return message


class Sessions:
    """The open sessions of a server.

    Sessions are numbered, because a silo may briefly have two, and an engine action is meant for only one session.

    Attributes:
        handover: Tracks which members still need the final model.
        silos: Collects what may be published about each silo.
        fleet: Collects the counts of a pool's devices. None in a job without a pool.
    """

    def __init__(self, silos: SiloTable | None = None, fleet: Fleet | None = None) -> None:
        self.fleet = fleet
        self.silos = silos or SiloTable()
        self.code_paths: tuple[str, ...] = ()  # the folders from which the server imports the job's code
        self.main_digests: Mapping[str, str] = {}  # those of the main files only, for a pool's many Welcomes
        self._numbers = itertools.count(1)
        self._open: dict[int, Channel] = {}
        self._expiries: dict[str, float] = {}  # Unix time at which the last certificate of each silo or pool expires
        self.handover = Handover()
        self.waker = Waker()

    def open(self, silo: str, *, model_codec: str = "") -> Channel:
        channel = Channel(silo, next(self._numbers), model_codec)
        self._open[channel.number] = channel
        self.handover.connected(silo)
        self.silos.welcomed(silo, channel.number)
        return channel

    def certificate_seen(self, silo: str, expires: float) -> None:
        self._expiries[_owner(silo)] = expires

    def earliest_expiry(self) -> float | None:
        """Returns when the first certificate of a connected silo expires; None if no silo is connected."""
        connected = {_owner(channel.silo) for channel in self._open.values()}
        return min((end for silo, end in self._expiries.items() if silo in connected), default=None)

    def close(self, channel: Channel) -> None:
        self.silos.left(channel.silo, channel.number)
        if self._open.pop(channel.number, None):
            self.handover.disconnected(channel.silo, told=channel.told_finished, refused=channel.refused)

    def model_codec(self, number: int) -> str:
        return self._open[number].model_codec if number in self._open else ""

    def send(self, number: int, message: pb.ServerMessage) -> None:
        """Does nothing if the session has just ended."""
        channel = self._open.get(number)
        if channel:
            channel.send(message)

    def send_to(self, silo: str, message: pb.ServerMessage) -> None:
        """Sends to the silo's newest session, if it has one. This is for jobs with few members."""
        self.send(max((channel.number for channel in self._open.values() if channel.silo == silo), default=0), message)

    def end(self, number: int, refusal: pb.Refused) -> None:
        channel = self._open.get(number)
        if channel:
            channel.end(refusal)

    def finish(self, farewell: Callable[[str], pb.ServerMessage], *, has_model: bool) -> None:
        self.handover.ended(has_model=has_model)
        for channel in self._open.values():
            self.finish_one(channel, farewell(channel.silo))

    def finish_one(self, channel: Channel, message: pb.ServerMessage) -> None:
        if not channel.told_finished:
            channel.told_finished = True
            channel.send(message)

    def stored(self, channel: Channel) -> None:
        self.handover.stored(channel.silo)

    def end_all(self) -> None:
        for channel in list(self._open.values()):
            channel.end()


def _owner(silo: str) -> str:
    """Returns whom a member's certificate belongs to: the pool of a device, or the silo itself."""
    return silo.partition("/")[0]
