"""The server's part in one secure sum: it passes the silos' messages on, and at the end removes the masks.

Silos never connect to each other, so the server has to relay their keys and their encrypted shares. A silo may drop out
at any time. Its masks would then stay in the sum, so the survivors reveal the shares from which the server can remove
them.

    Keys ──► Shares ──► Collecting ──► Confirming ──► Revealing ──► Done        (too few silos at any step: Failed)

The first two steps end when every silo has answered, or after a timeout. `close` ends the third. The last two end as
soon as the threshold has answered.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Sequence
from enum import Enum, auto
from typing import Any

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from google.protobuf.message import DecodeError

from umbel.aggregation.fixed_point import Words
from umbel.secure_aggregation import masks, shamir
from umbel.secure_aggregation.carries import LongNumbers
from umbel.secure_aggregation.silo_sum import has_carries, points_of, roll_of
from umbel.wire import umbel_pb2 as pb

# The shortest waits for a silo's answer. A job whose patience is longer waits for that long.
STEP_SECONDS = 20.0
UNMASKING_SECONDS = 45.0
MAX_KEYS_BYTES = 32 * 1024  # they are passed on to every silo


class SumStage(Enum):
    """The step of the protocol at which a secure sum is."""

    KEYS = auto()
    SHARES = auto()
    COLLECTING = auto()
    CONFIRMING = auto()
    REVEALING = auto()
    DONE = auto()
    FAILED = auto()


ANSWERS = {
    SumStage.KEYS: "keys",
    SumStage.SHARES: "shares",
    SumStage.CONFIRMING: "confirm",
    SumStage.REVEALING: "reveal",
}


class ServerSum:
    """The server's state in one secure sum.

    ``send``: delivers a step, if the silo is connected. ``present``: the silos that can still answer. ``deadline``:
    when `tick` is due. ``keys``: those of the silos in the list that was passed on. ``census``: see `MetricSum`.
    """

    def __init__(
        self, context: pb.SumContext, send: Callable[[str, pb.SumStep], None], now: float, patience: float
    ) -> None:
        self._deliver = send
        self._patience = patience
        self._sent: dict[str, list[pb.SumStep]] = {}
        self._start(context, now)

    def _start(self, context: pb.SumContext, now: float) -> None:
        self.context = context
        self._begin = context.SerializeToString()
        self.id = hashlib.sha256(self._begin).digest()
        self.stage = SumStage.KEYS
        self.present = set(context.cohort)
        self.deadline: float | None = now + self._patience
        self.keys: dict[str, pb.SiloKeys] = {}
        self.survivors: list[str] = []
        self.census: dict[str, bytes] = {}
        self._roll = b""
        self._sharers: list[str] = []
        self._answers: dict[str, Any] = {}
        self._sent |= {silo: [] for silo in context.cohort}
        self._tell_all(begin=self._begin)

    def _tell(self, silo: str, **step: Any) -> None:
        self._post(silo, pb.SumStep(id=self.id, **step))

    def _tell_all(self, **step: Any) -> None:
        message = pb.SumStep(id=self.id, **step)
        for silo in sorted(self.present):
            self._post(silo, message)

    def _post(self, silo: str, message: pb.SumStep) -> None:
        self._sent[silo].append(message)
        self._deliver(silo, message)

    def repeat(self, silo: str) -> None:
        """Sends everything again to a silo with a new session. It answers what it has seen before as it did then."""
        for message in self._sent.get(silo, ()):
            self._deliver(silo, message)

    def take(self, silo: str, step: pb.SumStep, now: float) -> None:
        kind = step.WhichOneof("step")
        if silo not in self.present:
            return
        if kind == "out":
            self.present.remove(silo)
        elif kind is not None and kind == ANSWERS.get(self.stage):
            self._answers[silo] = getattr(step, kind)
            if not self._is_valid(silo):
                self.drop([silo])
        self.tick(now)

    def _is_valid(self, silo: str) -> bool:
        answer = self._answers[silo]
        if self.stage is SumStage.KEYS:
            try:
                self.keys[silo] = pb.SiloKeys.FromString(answer.keys)
            except DecodeError:
                return False
            return bool(answer.ByteSize() <= MAX_KEYS_BYTES)
        if self.stage is SumStage.SHARES:
            return bool(answer.of.keys() == self.keys.keys() - {silo})
        return self.stage is SumStage.CONFIRMING or sorted(answer.of) == self._sharers

    def drop(self, silos: Collection[str]) -> None:
        for silo in sorted(self.present.intersection(silos)):
            self.present.remove(silo)
            self._answers.pop(silo, None)
            self._tell(silo, out=True)

    def tick(self, now: float) -> None:
        """Goes on to the next stage if that is due."""
        if self.stage not in ANSWERS:
            return
        threshold = self.context.threshold
        late = self.deadline is not None and now >= self.deadline
        unmasking = self.stage in (SumStage.CONFIRMING, SumStage.REVEALING)
        if unmasking and len(self._answers) >= threshold:
            return self._next(now)
        if late:
            self.drop(self.present - self._answers.keys())
        if len(self.present | self._answers.keys() if unmasking else self.present) < threshold:
            self.fail()
        elif not unmasking and self.present <= self._answers.keys():
            self._next(now)

    def fail(self) -> None:
        self.stage = SumStage.FAILED
        self.deadline = None

    def _next(self, now: float) -> None:
        answers = self._answers
        if self.stage is SumStage.REVEALING:
            self.stage = SumStage.DONE
            self.deadline = None
            return
        self._answers = {}
        if self.stage is SumStage.KEYS:
            listed = {silo: answers[silo] for silo in self.present}
            self.keys = {silo: self.keys[silo] for silo in listed}
            self._roll = roll_of(self._begin, listed)
            self.stage = SumStage.SHARES
            self.deadline = now + self._patience
            self._tell_all(all_keys=pb.AllKeys(of=listed))
        elif self.stage is SumStage.SHARES:
            self._sharers = sorted(self.present)
            self.stage = SumStage.COLLECTING
            self.deadline = None
            for silo in self._sharers:
                theirs = {peer: answers[peer].of[silo] for peer in self._sharers if peer != silo}
                self._tell(silo, your_shares=pb.BySilo(of=theirs), census=self.census)
        else:
            self.stage = SumStage.REVEALING
            self._tell_all(signatures=pb.BySilo(of=answers))

    def collects_from(self, silo: str) -> bool:
        return self.stage is SumStage.COLLECTING and silo in self._sharers

    def close(self, survivors: Collection[str], now: float) -> None:
        """``survivors``: the silos whose vectors are in the sum."""
        if self.stage is not SumStage.COLLECTING or len(survivors) < self.context.threshold:
            return self.fail()
        self.drop(self.present.difference(survivors))
        self.survivors = sorted(survivors)
        self.stage = SumStage.CONFIRMING
        self.deadline = now + max(UNMASKING_SECONDS, self._patience)
        self._tell_all(survivors=pb.Names(names=self.survivors))
        self.tick(now)

    def unmask(self, total: Words, long: Sequence[LongNumbers] = ()) -> bool:
        """Removes the masks from the sum of the survivors' vectors. ``long``: their long numbers. False: a share or a
        vector was wrong."""
        helpers = sorted(self._answers)
        points = points_of(self.context)
        weights = shamir.weights_at_zero([points[helper] for helper in helpers])
        found = []
        for silo in self._sharers:
            secret = shamir.join(weights, [self._answers[helper].of[silo] for helper in helpers])
            left = self._masks_left_by(silo, secret)
            if left is None:
                return False
            found += left
        return masks.unmask(total, found, long if has_carries(self.context, self.keys) else ())

    def _masks_left_by(self, silo: str, secret: bytes) -> list[masks.Signed] | None:
        """A survivor leaves its own mask in the sum. A dropout leaves the masks that the survivors share with it."""
        announced = self.keys[silo]
        if silo in self.survivors:
            right = hashlib.sha256(secret).digest() == announced.seed_digest
            return [masks.own_mask(secret, self._roll)] if right else None
        key = X25519PrivateKey.from_private_bytes(secret)
        if key.public_key().public_bytes_raw() != announced.mask_key:
            return None
        try:
            pairs = [masks.pair_mask(silo, key, peer, self.keys[peer].mask_key, self._roll) for peer in self.survivors]
        except ValueError:
            return None
        return [(mask, -sign) for mask, sign in pairs]
