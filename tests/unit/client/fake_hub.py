"""A fake server that runs one job after another at one address, and a client for its model."""

import numpy as np

from umbel.wire import umbel_pb2 as pb

from .fakes import Adding, FakeServer, FakeSession
from .polling import until


class OneTensor(Adding):
    def initial(self, ctx):
        return {"w": np.zeros(3, np.float32)}


class Hub:
    """One address, at which the test starts one job after the other."""

    def __init__(self) -> None:
        self.start("a")

    def start(self, uid: str, size: int = 3, **fields) -> None:
        earlier = getattr(self, "server", None)
        self.server = FakeServer({"w": np.full(size, ord(uid), np.float32)})
        if earlier is not None:
            self.server.sessions = earlier.sessions
        self.welcome = self.server.welcome()
        self.welcome.welcome.MergeFrom(pb.Welcome(job_uid=uid, **fields))

    async def connect(self):
        return await self.server.connect()

    async def greet(self) -> FakeSession:
        """Welcomes the next session, unless it only reports a failure."""
        session = await self.server.sessions.get()
        session.hello = (await session.heard()).hello
        if session.hello.HasField("failure"):
            session.end()
        else:
            session.say(self.welcome)
        return session

    async def count_declares(self, sessions: int) -> int:
        declares = 0
        for _ in range(sessions):
            session = await self.greet()
            await until(lambda s=session: s.broken or not s.silent or s.hello.HasField("failure"))
            declares += not session.silent
        return declares

    async def join(self) -> FakeSession:
        while True:
            session = await self.greet()
            await until(lambda s=session: s.broken or not s.silent)
            if not session.silent:
                return session

    async def train(self) -> FakeSession:
        session = await self.join()
        session.say(self.server.task(1))
        await self.server.updates.get()
        return session

    async def complete(self) -> None:
        session = await self.train()
        session.say(self.server.finished())
        while not (await session.heard()).HasField("stored"):
            pass
        session.end()
