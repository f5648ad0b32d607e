"""A silo's part in one secure sum. Its secrets are new for each sum, and only in this object.

Each method is one step, takes what the server has sent, and raises Objection if that could reveal this silo's vector.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping, Sequence
from typing import Any

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from google.protobuf.message import DecodeError

from umbel.aggregation.fixed_point import Words
from umbel.privacy.endorsement import framed
from umbel.secure_aggregation import masks, shamir
from umbel.secure_aggregation.identity import Identity, Objection, verify
from umbel.wire import umbel_pb2 as pb

NONCE = bytes(12)  # each sealing key is used once


def points_of(context: pb.SumContext) -> dict[str, int]:
    return {silo: place for place, silo in enumerate(sorted(context.cohort), 1)}


def roll_of(begin: bytes, everybody: Mapping[str, pb.SignedKeys]) -> bytes:
    """Every later key and signature depends on this digest, so silos with different lists cannot work together."""
    entries = (part for silo in sorted(everybody) for part in (silo, everybody[silo].keys))
    return hashlib.sha256(framed(begin, *entries)).digest()


def has_carries(context: pb.SumContext, keys: Mapping[str, pb.SiloKeys]) -> bool:
    """Whether long numbers are masked as a whole. Umbel 0.2 cannot do that, and masks cancel only if all do the same.
    Context and keys are signed, so the server cannot tell different silos different things."""
    return context.carries and all(peer_keys.carries for peer_keys in keys.values())


class SiloSum:
    """A silo's keys and shares in one secure sum.

    ``begin``: the serialized context, which the caller has checked. ``keys``: those of every silo, after `share`.
    ``census``: the masked entries by silo; its own after `share`, and all after `open`. ``survivors``: after `confirm`.
    """

    def __init__(self, silo: str, begin: bytes, identity: Identity) -> None:
        self.context = pb.SumContext.FromString(begin)
        self.keys: dict[str, pb.SiloKeys] = {}
        self.census: dict[str, bytes] = {}
        self.survivors: list[str] = []
        self._silo = silo
        self._begin = begin
        self._identity = identity
        self._seed = os.urandom(shamir.SECRET_BYTES)
        self._mask_key = X25519PrivateKey.generate()
        self._seal_key = X25519PrivateKey.generate()
        self._advertised = b""
        self._roll = b""
        self._signers: dict[str, Any] = {}
        self._sealing: dict[str, bytes] = {}  # the secret that is shared with each peer
        self._held: dict[str, bytes] = {}  # by owner: the share of its seed, and then that of its mask key
        self._masks: list[masks.Signed] = []
        self._used = False

    def advertise(self, metrics: Sequence[pb.MetricShape] = (), bound: Sequence[str] = ()) -> pb.SignedKeys:
        self._advertised = pb.SiloKeys(
            mask_key=self._mask_key.public_key().public_bytes_raw(),
            seal_key=self._seal_key.public_key().public_bytes_raw(),
            seed_digest=hashlib.sha256(self._seed).digest(),
            metrics=metrics,
            bound=bound,
            carries=True,
        ).SerializeToString()
        return self._identity.signed(self._advertised, self._statement(self._silo, self._advertised))

    def _statement(self, silo: str, keys: bytes) -> bytes:
        return framed("umbel keys 1", self._begin, self._identity.approved.terms.digest, silo, keys)

    def share(self, everybody: Mapping[str, pb.SignedKeys], entry: Words | None = None) -> dict[str, bytes]:
        """Returns the shares of both secrets, sealed for each peer. ``entry``: this silo's in the census. It is masked,
        and the seals vouch for it."""
        self._require(not self._roll and self._silo in everybody, "the list of keys came twice, or without this silo")
        self._require_enough(list(everybody), self.context.cohort, "keys")
        self._require(
            everybody[self._silo].keys == self._advertised,
            "the sum has other keys for this silo, as it does after a restart",
        )
        for silo, shown in everybody.items():
            self._take_keys(silo, shown)
        self._roll = roll_of(self._begin, everybody)
        silos = sorted(everybody)
        points = points_of(self.context)
        seeds, keys = (
            shamir.split(secret, self.context.threshold, [points[peer] for peer in silos])
            for secret in (self._seed, self._mask_key.private_bytes_raw())
        )
        shares = {silo: seed + key for silo, seed, key in zip(silos, seeds, keys, strict=True)}
        self._held[self._silo] = shares.pop(self._silo)
        if entry is not None:
            pairs = (masks.census_mask(self._silo, peer, self._sealing[peer], self._roll) for peer in shares)
            masks.MaskStreams(pairs).apply(entry)
            self.census[self._silo] = entry.tobytes()
        vouched = self.census.get(self._silo)
        return {peer: self._cipher(self._silo, peer).encrypt(NONCE, share, vouched) for peer, share in shares.items()}

    def _take_keys(self, silo: str, shown: pb.SignedKeys) -> None:
        identity = self._identity
        own = silo == self._silo
        self._signers[silo] = identity.key.public_key() if own else identity.key_of(silo, shown, self.context.job_uid)
        signed = verify(self._signers[silo], shown.signature, self._statement(silo, shown.keys))
        self._require(signed, f"{silo} has signed another model, cohort or terms than this silo has")
        try:
            self.keys[silo] = pb.SiloKeys.FromString(shown.keys)
            self._sealing[silo] = self._seal_key.exchange(X25519PublicKey.from_public_bytes(self.keys[silo].seal_key))
        except (DecodeError, ValueError):
            raise Objection(f"the keys of {silo} are invalid") from None

    def _cipher(self, sender: str, receiver: str) -> AESGCM:
        shared = self._sealing[receiver if sender == self._silo else sender]
        return AESGCM(masks.derive(shared, "umbel shares 1", self._roll, sender, receiver))

    def open(self, sealed: Mapping[str, bytes], census: Mapping[str, bytes]) -> None:
        """Takes the peers' shares and entries. This silo masks with exactly those peers."""
        self._require(bool(self._roll) and not self._masks, "the shares came twice, or before the keys")
        self._require_enough([self._silo, *sealed], self.keys, "shares")
        own = self.census.get(self._silo)
        if own:
            self.census |= {peer: census[peer] for peer in sealed if len(census.get(peer, b"")) == len(own)}
            self._require(self.census.keys() == self.keys.keys(), "the census of the metrics lacks a silo's entry")
        made = [masks.own_mask(self._seed, self._roll)]
        for peer, box in sealed.items():
            try:
                self._held[peer] = self._cipher(peer, self._silo).decrypt(NONCE, box, self.census.get(peer))
                made.append(masks.pair_mask(self._silo, self._mask_key, peer, self.keys[peer].mask_key, self._roll))
            except (InvalidTag, ValueError):
                raise Objection(f"the shares of {peer} are not for this list of keys") from None
        self._masks = made

    @property
    def has_carries(self) -> bool:
        return has_carries(self.context, self.keys)

    @property
    def has_masks(self) -> bool:
        return bool(self._masks)

    def take_masks(self) -> list[masks.Signed]:
        """Two different vectors under the same masks would reveal their difference, so this works once."""
        self._require(self.has_masks and not self._used, "this sum's masks were used already")
        self._used = True
        return self._masks

    def confirm(self, survivors: Sequence[str]) -> bytes:
        """Returns this silo's signature on the one list of survivors that it accepts."""
        self._require(self._used and not self.survivors, "a second list of survivors came, or one before the upload")
        self._require(self._silo in survivors, "this silo is not among the survivors")
        self._require_enough(survivors, self._held, "survivors")
        self.survivors = sorted(survivors)
        return self._identity.sign(self._verdict())

    def _verdict(self) -> bytes:
        return framed("umbel survivors 1", self._roll, framed(*sorted(self._held)), framed(*self.survivors))

    def reveal(self, signatures: Mapping[str, bytes]) -> dict[str, bytes]:
        """Returns shares of the survivors' seeds and of the others' mask keys, and never both for one silo."""
        self._require_enough(list(signatures), self.survivors, "signatures")
        for silo, signature in signatures.items():
            agrees = verify(self._signers[silo], signature, self._verdict())
            self._require(agrees, f"{silo} has confirmed other survivors than this silo")
        cut = shamir.SHARE_BYTES
        return {silo: both[:cut] if silo in self.survivors else both[cut:] for silo, both in self._held.items()}

    def _require_enough(self, silos: Sequence[str], known: Any, what: str) -> None:
        distinct = len(set(silos)) == len(silos) and all(silo in known for silo in silos)
        self._require(distinct, f"the list of {what} names a silo twice, or one that has no part in this sum")
        enough = len(silos) >= self.context.threshold
        self._require(enough, f"the list of {what} has {len(silos)} silos, and a sum needs {self.context.threshold}")

    @staticmethod
    def _require(holds: bool, otherwise: str) -> None:
        if not holds:
            raise Objection(otherwise)
