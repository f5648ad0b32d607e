"""The server's part in one secure sum: it passes the silos' messages on, and at the end removes the masks.

Silos never connect to each other, so the server has to relay their keys and their encrypted shares. A silo may drop out
at any time. Its masks would then stay in the sum, so the survivors reveal the shares from which the server can remove
them.

    Keys ──► Shares ──► Collecting ──► Confirming ──► Revealing ──► Done        (too few silos at any step: Failed)

The first two steps end when every silo has answered, or after a timeout. `close` ends the third. The last two end as
soon as the threshold has answered.
"""

import hashlib
from collections.abc import Callable, Collection, Sequence
from enum import Enum, auto
from typing import Any

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from google.protobuf.message import DecodeError

from umbel.aggregation.fixed_point import Words
from umbel.secure_aggregation import masks, shamir
from umbel.secure_aggregation.carries import LongNumbers
from umbel.secure_aggregation.silo_sum import assign_share_points, compute_roll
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


# The field of SumStep with which a silo answers in each stage.
ANSWER_FIELDS = {
    SumStage.KEYS: "keys",
    SumStage.SHARES: "shares",
    SumStage.CONFIRMING: "confirm",
    SumStage.REVEALING: "reveal",
}


class ServerSum:
    """The server's state in one secure sum.

    Args:
        send: Delivers a protocol message, if the silo is connected.
        patience: The seconds for which a stage waits.

    Attributes:
        present: The silos that can still answer.
        deadline: The time at which `tick` is due.
        keys: The public keys that were relayed, by silo.
        census: See `MetricSum`.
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
        self._sharers: list[str] = []  # the silos whose shares were relayed; every two of them have a pair mask
        self._answers: dict[str, Any] = {}  # those of the current stage, by silo
        self._sent |= {silo: [] for silo in context.cohort}
        self._broadcast(begin=self._begin)

    def _send(self, silo: str, **step: Any) -> None:
        self._record_and_deliver(silo, pb.SumStep(id=self.id, **step))

    def _broadcast(self, **step: Any) -> None:
        message = pb.SumStep(id=self.id, **step)
        for silo in sorted(self.present):
            self._record_and_deliver(silo, message)

    def _record_and_deliver(self, silo: str, message: pb.SumStep) -> None:
        self._sent[silo].append(message)
        self._deliver(silo, message)

    def resend_steps(self, silo: str) -> None:
        """Sends everything again to a silo that has reconnected. It repeats its answers to the steps that it knows."""
        for message in self._sent.get(silo, ()):
            self._deliver(silo, message)

    def take(self, silo: str, step: pb.SumStep, now: float) -> None:
        """Handles a silo's message. An answer for another stage is ignored, and an invalid one drops the silo."""
        kind = step.WhichOneof("step")
        if silo not in self.present:
            return
        if kind == "out":
            self.present.remove(silo)
        elif kind is not None and kind == ANSWER_FIELDS.get(self.stage):
            self._answers[silo] = getattr(step, kind)
            if not self._parse_answer(silo):
                self.drop([silo])
        self.tick(now)

    def _parse_answer(self, silo: str) -> bool:
        """Returns whether the silo's answer is well-formed, and stores the keys in it. The silos verify signatures."""
        answer = self._answers[silo]
        if self.stage is SumStage.KEYS:
            try:
                self.keys[silo] = pb.SiloKeys.FromString(answer.keys)
            except DecodeError:
                return False
            return bool(answer.ByteSize() <= MAX_KEYS_BYTES)
        if self.stage is SumStage.SHARES:
            return bool(answer.of.keys() == self.keys.keys() - {silo})  # a share for each peer
        if self.stage is SumStage.CONFIRMING:
            return True
        return sorted(answer.of) == self._sharers  # a revealed share of each sharer

    def drop(self, silos: Collection[str]) -> None:
        for silo in sorted(self.present.intersection(silos)):
            self.present.remove(silo)
            self._answers.pop(silo, None)
            self._send(silo, out=True)

    def tick(self, now: float) -> None:
        """Goes on to the next stage if that is due, or fails if too few silos are left."""
        if self.stage not in ANSWER_FIELDS:
            return
        threshold = self.context.threshold
        unmasking = self.stage in (SumStage.CONFIRMING, SumStage.REVEALING)
        if unmasking and len(self._answers) >= threshold:
            return self._advance_stage(now)
        if self.deadline is not None and now >= self.deadline:
            self.drop(self.present - self._answers.keys())
        # A signature or a revealed share still counts after its silo has left.
        remaining = (self.present | self._answers.keys()) if unmasking else self.present
        if len(remaining) < threshold:
            self.fail()
        elif not unmasking and self.present <= self._answers.keys():
            self._advance_stage(now)

    def fail(self) -> None:
        self.stage = SumStage.FAILED
        self.deadline = None

    def _advance_stage(self, now: float) -> None:
        """Relays this stage's answers to the silos, which begins the next stage."""
        answers = self._answers
        if self.stage is SumStage.REVEALING:
            # The answers stay, since they are the shares that `unmask` needs.
            self.stage = SumStage.DONE
            self.deadline = None
            return
        self._answers = {}
        if self.stage is SumStage.KEYS:
            all_keys = {silo: answers[silo] for silo in self.present}
            self.keys = {silo: self.keys[silo] for silo in all_keys}
            self._roll = compute_roll(self._begin, all_keys)
            self.stage = SumStage.SHARES
            self.deadline = now + self._patience
            self._broadcast(all_keys=pb.AllKeys(of=all_keys))
        elif self.stage is SumStage.SHARES:
            self._sharers = sorted(self.present)
            self.stage = SumStage.COLLECTING
            self.deadline = None
            for silo in self._sharers:
                shares_for_silo = {peer: answers[peer].of[silo] for peer in self._sharers if peer != silo}
                self._send(silo, your_shares=pb.BySilo(of=shares_for_silo), census=self.census)
        else:
            # Confirming and revealing share one deadline.
            self.stage = SumStage.REVEALING
            self._broadcast(signatures=pb.BySilo(of=answers))

    def collects_from(self, silo: str) -> bool:
        """Whether the sum accepts this silo's masked vector now."""
        return self.stage is SumStage.COLLECTING and silo in self._sharers

    def close(self, survivors: Collection[str], now: float) -> None:
        """Stops collecting, and asks for signatures on ``survivors``, the silos whose vectors are in the sum."""
        if self.stage is not SumStage.COLLECTING or len(survivors) < self.context.threshold:
            return self.fail()
        self.drop(self.present.difference(survivors))
        self.survivors = sorted(survivors)
        self.stage = SumStage.CONFIRMING
        self.deadline = now + max(UNMASKING_SECONDS, self._patience)
        self._broadcast(survivors=pb.Names(names=self.survivors))
        self.tick(now)

    def unmask(self, total: Words, long_numbers: Sequence[LongNumbers] = ()) -> bool:
        """Unmasks the sum of the survivors' vectors in place. Returns False if a share or a vector was wrong."""
        revealers = sorted(self._answers)
        points = assign_share_points(self.context)
        weights = shamir.lagrange_coefficients([points[revealer] for revealer in revealers])
        uncanceled = []
        for silo in self._sharers:
            secret = shamir.reconstruct(weights, [self._answers[revealer].of[silo] for revealer in revealers])
            recovered = self._recover_masks(silo, secret)
            if recovered is None:
                return False
            uncanceled += recovered
        return masks.unmask(total, uncanceled, long_numbers)

    def _recover_masks(self, silo: str, secret: bytes) -> list[masks.Mask] | None:
        """Returns the masks that stay in the sum because of this silo; None if the secret does not match its keys."""
        advertised = self.keys[silo]
        # A survivor's secret is the seed of its own mask.
        if silo in self.survivors:
            if hashlib.sha256(secret).digest() != advertised.seed_digest:
                return None
            return [masks.derive_own_mask(secret, self._roll)]
        # A dropout's secret is its private mask key, which gives its pair mask with each survivor.
        key = X25519PrivateKey.from_private_bytes(secret)
        if key.public_key().public_bytes_raw() != advertised.mask_key:
            return None
        try:
            pair_masks = [
                masks.derive_pair_mask(silo, key, peer, self.keys[peer].mask_key, self._roll) for peer in self.survivors
            ]
        except ValueError:
            return None
        # These have the dropout's signs. The sum has the survivors', which are the opposite.
        return [(stream_key, -sign) for stream_key, sign in pair_masks]
