"""Keeps values of a live object in step with one entry of the silo's committed state."""

import contextlib
import hashlib
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np

from umbel.frameworks.inferred import evaluation_steps
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark

ROUND = "-round"  # after an entry's name: the round that has stored it
NO_FOLDER = Remark(
    "changed in evaluate",
    "`evaluate` changes a value that Umbel saves, and a client without ctx.state_dir cannot keep that change; set "
    "clientState.folders to true in the simulation's settings, or change the value in `train`",
)


class CarriedValues(ABC):
    """Values that are stored under ``key`` after each training.

    They are put back only if the object holds others: in a new process, after an attempt that did not count, or after
    another silo's turn. In the methods, ``user`` identifies a silo among those that share the object.
    """

    def __init__(self, key: str) -> None:
        self._key = key
        self._holds: tuple[object, bytes] | None = None
        self._lost_change = False

    @abstractmethod
    def read(self) -> bytes:
        """Returns the present values, or no bytes if there is nothing to store."""

    @abstractmethod
    def write(self, data: bytes) -> None:
        """Sets the values to a result of `read`. No bytes stand for the initial values."""

    def restore(self, state: Mapping[str, Any], ctx: Context, user: object = None) -> bytes:
        """Gives the object this silo's values. Returns the digest of their entry."""
        digest = self._digest(state)
        if self._holds != (user, digest):
            evaluated = evaluation_steps.latest(self._key, ctx)
            self.write(
                evaluated.settings if evaluated and evaluated.base == digest else bytes(state.get(self._key, b""))
            )
            self._holds = user, digest
        return digest

    @contextlib.contextmanager
    def training(self, state: dict[str, Any], ctx: Context, user: object = None) -> Iterator[None]:
        """Restores the values before one round's training, and saves them afterwards.

        Args:
            state: The adapter's part of the silo's state.
        """
        self.restore(state, ctx, user)
        self._holds = None
        if self._lost_change:
            call_of(ctx).report.add(NO_FOLDER)
        yield
        data = self.read()
        if data:
            state[self._key] = np.frombuffer(data, np.uint8)
            state[self._key + ROUND] = np.array(ctx.round, np.int64)
        elif self._key in state:
            del state[self._key], state[self._key + ROUND]
        self._holds = user, self._digest(state)

    @contextlib.contextmanager
    def evaluating(self, state: Mapping[str, Any], ctx: Context, user: object = None) -> Iterator[None]:
        """Restores the values for one evaluation, which commits no state, so its changes go to the silo's folder."""
        digest = self.restore(state, ctx, user)
        before = self.read()
        yield
        after = self.read()
        if after != before:
            if ctx.state_dir is None:
                self._lost_change = True
            else:
                evaluation_steps.record(self._key, ctx, evaluation_steps.EvaluationRecord(ctx.round, digest, after))

    @contextlib.contextmanager
    def rehearsing(self) -> Iterator[None]:
        """Temporarily resets the values to what the script's first call saw, and discards the block's changes."""
        present = self.read()
        self.write(b"")
        yield
        self.write(present)

    def _digest(self, state: Mapping[str, Any]) -> bytes:
        digest = hashlib.sha256(state.get(self._key, b""))
        digest.update(b"%d" % int(state.get(self._key + ROUND, 0)))
        return digest.digest()
