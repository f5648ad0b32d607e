"""Keeps a silo's processes, together, from sending a refused proxy password more than once in a few minutes.

The agent, its outlet and the administrator's commands share notes, which say when a password was refused. A password is
known by its fingerprint, so a corrected one is tried at once. Without the notes, each process still waits by itself.
"""

import asyncio
import contextlib
import hashlib
import logging
import time
from collections.abc import AsyncIterator
from contextvars import ContextVar
from typing import Protocol
from urllib.parse import unquote, urlsplit

from umbel.wire import refused_passwords

log = logging.getLogger("umbel.operator")

IN_USE = "in-use"  # the note with the fingerprint of the running agent's password


class PasswordRefused(Exception):
    """The proxy has refused the password ``at`` this time, now or a short while ago."""

    def __init__(self, at: float) -> None:
        self.at = at


class SharedNotes(Protocol):
    """Short texts by name, which all processes of a silo see. A missing or unreadable one is ""."""

    async def read(self, name: str) -> str: ...

    async def write(self, name: str, text: str) -> None: ...


class PasswordGuard:
    """Decides for one process whether a proxy password may be sent.

    Args:
        of_agent: Whether the process is the agent or its outlet.
    """

    def __init__(self, notes: SharedNotes, *, of_agent: bool) -> None:
        self._notes = notes
        self._of_agent = of_agent
        self._refused_at: dict[str, float] = {}  # by fingerprint
        self._turn = asyncio.Lock()
        self._probes = 0  # how many attempts have gone first, and ended
        self._failure: Exception | None = None  # of the last of them

    @contextlib.asynccontextmanager
    async def attempt(self, proxy: str) -> AsyncIterator[None]:
        """Surrounds a connection attempt, which raises PasswordRefused if it is refused. So does this, in its place.

        After a proxy's restart, all connections come back at once. So one goes first, as a probe. Those that have
        waited for it share its failure, or else go side by side.
        """
        password = _fingerprint(proxy)
        probes_before = self._probes
        async with self._turn:
            if self._probes == probes_before:
                async with self._probe(password):
                    yield
                return
            if self._failure is not None:
                raise self._failure
        try:
            yield
        except PasswordRefused as refused:
            await self._remember(password, refused.at)
            raise

    @contextlib.asynccontextmanager
    async def _probe(self, password: str) -> AsyncIterator[None]:
        earlier = await self._claim(password)
        try:
            yield
        except PasswordRefused as refused:
            await self._remember(password, refused.at)
            raise
        except Exception as error:
            self._probes += 1
            self._failure = error
            if earlier:  # nothing was learned about the password
                await self._notes.write(password, str(earlier))
            raise
        self._probes += 1
        self._failure = None
        if earlier:
            await self._notes.write(password, "")

    async def _claim(self, password: str) -> int:
        """Claims the right to try a password.

        Returns:
            The time of an earlier refusal whose pause has ended, or 0.

        Raises:
            PasswordRefused: If the password was refused too recently.
        """
        own_refusal = self._refused_at.get(password, 0.0)
        if refused_passwords.is_recent(own_refusal):
            raise PasswordRefused(own_refusal)
        if self._of_agent and not self._probes and await self._notes.read(IN_USE) != password:
            await self._notes.write(IN_USE, password)
        shared_refusal = await _noted_time(self._notes, password)
        if refused_passwords.is_recent(shared_refusal):
            raise PasswordRefused(shared_refusal)
        if shared_refusal:  # the pause has ended for all processes at once, and the others should not try too
            await self._notes.write(password, str(int(time.time())))
        return shared_refusal

    async def _remember(self, password: str, at: float) -> None:
        self._refused_at[password] = at
        await self._notes.write(password, str(int(at)))
        if self._of_agent:
            log.error("the proxy has refused the password; %s", refused_passwords.pause(at))


_guard: ContextVar[PasswordGuard | None] = ContextVar("guard", default=None)


def install(notes: SharedNotes, *, of_agent: bool = False) -> None:
    """Guards the tunnels of this task, and of those that it starts. Each program that opens any calls this first."""
    _guard.set(PasswordGuard(notes, of_agent=of_agent))


def attempt(proxy: str | None) -> contextlib.AbstractAsyncContextManager[None]:
    guard = _guard.get()
    if guard is None or proxy is None or not refused_passwords.has_password(proxy):
        return contextlib.nullcontext()
    return guard.attempt(proxy)


async def refusal_of_agent(notes: SharedNotes) -> float | None:
    """Returns when the running agent's password was refused, if that was a short while ago."""
    password = await notes.read(IN_USE)
    refused_at = await _noted_time(notes, password) if password.isalnum() else 0
    return refused_at if refused_passwords.is_recent(refused_at) else None


async def _noted_time(notes: SharedNotes, password: str) -> int:
    text = await notes.read(password)
    return int(text) if text.isdecimal() else 0


def _fingerprint(proxy: str) -> str:
    """It is too short to give the password away. If two have the same, the second only waits a few minutes."""
    account = unquote(urlsplit(proxy).netloc)
    return hashlib.sha256(account.encode(errors="replace")).hexdigest()[:4]
