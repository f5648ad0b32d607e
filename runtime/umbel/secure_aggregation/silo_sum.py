"""A silo's part in one secure sum. Its secrets are new for each sum, and only in this object.

Each method is one step, takes what the server has sent, and raises Objection if that could reveal this silo's vector.
They are the five rounds of Bonawitz et al.:

    advertise                     AdvertiseKeys
    share                         ShareKeys
    receive_shares, take_masks    MaskedInputCollection
    confirm                       ConsistencyCheck
    reveal                        Unmasking
"""

import hashlib
import os
from collections.abc import Container, Mapping, Sequence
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


def assign_share_points(context: pb.SumContext) -> dict[str, int]:
    """Returns the point at which each silo gets its Shamir shares."""
    return {silo: point for point, silo in enumerate(sorted(context.cohort), 1)}


def compute_roll(begin: bytes, all_keys: Mapping[str, pb.SignedKeys]) -> bytes:
    """Returns the digest of the serialized context and of all silos' keys. Every later key and signature depends on
    it, so silos that got different lists cannot work together."""
    entries = (part for silo in sorted(all_keys) for part in (silo, all_keys[silo].keys))
    return hashlib.sha256(framed(begin, *entries)).digest()


class SiloSum:
    """A silo's keys and shares in one secure sum.

    Args:
        begin: The serialized context, which the caller has checked.

    Attributes:
        keys: The public keys of every silo. They are set by `share`.
        census: The masked census entries by silo. `share` adds this silo's entry, and `receive_shares` adds the others.
        survivors: The silos in the sum. They are set by `confirm`.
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
        self._verifying_keys: dict[str, Any] = {}  # the public key of each silo's certificate
        self._seal_secrets: dict[str, bytes] = {}  # by peer: the Diffie-Hellman secret of the two seal keys
        self._shares: dict[str, bytes] = {}  # by owner: the share of its seed, and then that of its mask key
        self._masks: list[masks.Mask] = []
        self._masks_taken = False

    def advertise(self, earlier_survivors: Sequence[str] = ()) -> pb.SignedKeys:
        """Returns this silo's public keys, signed.

        Args:
            earlier_survivors: The survivors of an earlier sum over the same model, if the journal has such a sum.
        """
        self._advertised = pb.SiloKeys(
            mask_key=self._mask_key.public_key().public_bytes_raw(),
            seal_key=self._seal_key.public_key().public_bytes_raw(),
            seed_digest=hashlib.sha256(self._seed).digest(),
            bound=earlier_survivors,
            carries=True,
            concordance_variance=True,  # compat(0.11): that release's protocol lets a peer require it
        ).SerializeToString()
        return self._identity.sign_keys(self._advertised, self._keys_statement(self._silo, self._advertised))

    def _keys_statement(self, silo: str, keys: bytes) -> bytes:
        """Returns what a silo signs. Its signature verifies only if it has the same context and terms as this one."""
        return framed("umbel keys 1", self._begin, self._identity.approved.terms.digest, silo, keys)

    def share(self, all_keys: Mapping[str, pb.SignedKeys], census_entry: Words | None = None) -> dict[str, bytes]:
        """Returns the shares of the seed and the mask key, encrypted for each peer. Masks ``census_entry`` in place."""
        self._require(not self._roll and self._silo in all_keys, "the list of keys arrived twice, or without this silo")
        self._require_enough(list(all_keys), self.context.cohort, "keys")
        self._require(
            all_keys[self._silo].keys == self._advertised,
            "the sum has different keys for this silo, for example after a restart",
        )
        for silo, signed_keys in all_keys.items():
            self._verify_and_store_keys(silo, signed_keys)
        self._roll = compute_roll(self._begin, all_keys)
        shares = self._split_secrets(sorted(all_keys))
        self._shares[self._silo] = shares.pop(self._silo)
        if census_entry is not None:
            census_masks = (
                masks.derive_census_mask(self._silo, peer, self._seal_secrets[peer], self._roll) for peer in shares
            )
            masks.MaskStreams(census_masks).apply(census_entry)
            self.census[self._silo] = census_entry.tobytes()
        # If the server changes the census entry on its way, the peers cannot decrypt their shares.
        associated_data = self.census.get(self._silo)
        return {
            peer: self._make_cipher(self._silo, peer).encrypt(NONCE, share, associated_data)
            for peer, share in shares.items()
        }

    def _split_secrets(self, silos: Sequence[str]) -> dict[str, bytes]:
        """Returns for each silo its share of the seed, followed by its share of the mask key."""
        points_by_silo = assign_share_points(self.context)
        points = [points_by_silo[silo] for silo in silos]
        seed_shares = shamir.split(self._seed, self.context.threshold, points)
        key_shares = shamir.split(self._mask_key.private_bytes_raw(), self.context.threshold, points)
        return {silo: seed + key for silo, seed, key in zip(silos, seed_shares, key_shares, strict=True)}

    def _verify_and_store_keys(self, silo: str, signed_keys: pb.SignedKeys) -> None:
        if silo == self._silo:
            self._verifying_keys[silo] = self._identity.key.public_key()
        else:
            self._verifying_keys[silo] = self._identity.authenticate_peer(silo, signed_keys, self.context.job_uid)
        statement = self._keys_statement(silo, signed_keys.keys)
        is_signed = verify(self._verifying_keys[silo], signed_keys.signature, statement)
        self._require(is_signed, f"{silo} signed a different model, cohort or terms than this silo")
        try:
            self.keys[silo] = pb.SiloKeys.FromString(signed_keys.keys)
            their_seal_key = X25519PublicKey.from_public_bytes(self.keys[silo].seal_key)
            self._seal_secrets[silo] = self._seal_key.exchange(their_seal_key)
        except DecodeError, ValueError:
            raise Objection(f"the keys of {silo} are invalid") from None
        self._require(self.keys[silo].carries, f"{silo} masks without carries, so the masks would not cancel")

    def _make_cipher(self, sender: str, receiver: str) -> AESGCM:
        peer = receiver if sender == self._silo else sender
        return AESGCM(masks.derive_key(self._seal_secrets[peer], "umbel shares 1", self._roll, sender, receiver))

    def receive_shares(self, sealed: Mapping[str, bytes], census: Mapping[str, bytes]) -> None:
        """Decrypts the peers' shares, stores their census entries, and derives this silo's masks.

        Only these peers get a pair mask: without shares, it could not be removed if the peer dropped out.
        """
        self._require(bool(self._roll) and not self._masks, "the shares arrived twice, or before the keys")
        self._require_enough([self._silo, *sealed], self.keys, "shares")
        own_entry = self.census.get(self._silo)
        if own_entry:
            # The masks of the census cancel only with the entry of every silo that has sent keys.
            self.census |= {peer: census[peer] for peer in sealed if len(census.get(peer, b"")) == len(own_entry)}
            self._require(self.census.keys() == self.keys.keys(), "the census of the metrics lacks a silo's entry")
        all_masks = [masks.derive_own_mask(self._seed, self._roll)]
        for peer, ciphertext in sealed.items():
            try:
                cipher = self._make_cipher(peer, self._silo)
                self._shares[peer] = cipher.decrypt(NONCE, ciphertext, self.census.get(peer))
                peer_key = self.keys[peer].mask_key
                all_masks.append(masks.derive_pair_mask(self._silo, self._mask_key, peer, peer_key, self._roll))
            except InvalidTag, ValueError:
                raise Objection(f"the shares of {peer} are not for this list of keys") from None
        self._masks = all_masks

    @property
    def has_masks(self) -> bool:
        return bool(self._masks)

    def take_masks(self) -> list[masks.Mask]:
        """Two different vectors under the same masks would reveal their difference, so this works once."""
        self._require(self.has_masks and not self._masks_taken, "this sum's masks were already used")
        self._masks_taken = True
        return self._masks

    def confirm(self, survivors: Sequence[str]) -> bytes:
        """Returns this silo's signature on the one list of survivors that it accepts."""
        self._require(
            self._masks_taken and not self.survivors, "the list of survivors arrived twice, or before the upload"
        )
        self._require(self._silo in survivors, "this silo is not among the survivors")
        self._require_enough(survivors, self._shares, "survivors")
        self.survivors = sorted(survivors)
        return self._identity.sign(self._survivors_statement())

    def _survivors_statement(self) -> bytes:
        return framed("umbel survivors 1", self._roll, framed(*sorted(self._shares)), framed(*self.survivors))

    def reveal(self, signatures: Mapping[str, bytes]) -> dict[str, bytes]:
        """Returns shares of the survivors' seeds and of the others' mask keys, and never both for one silo."""
        # With both secrets of a silo, the server could unmask its vector. It could get them by calling that silo a
        # survivor here and a dropout elsewhere. But the threshold is a majority, and each silo signs only one list.
        self._require_enough(list(signatures), self.survivors, "signatures")
        for silo, signature in signatures.items():
            agrees = verify(self._verifying_keys[silo], signature, self._survivors_statement())
            self._require(agrees, f"{silo} confirmed different survivors than this silo")
        revealed = {}
        for silo, shares in self._shares.items():
            seed_share, key_share = shares[: shamir.SHARE_BYTES], shares[shamir.SHARE_BYTES :]
            revealed[silo] = seed_share if silo in self.survivors else key_share
        return revealed

    def _require_enough(self, silos: Sequence[str], known: Container[str], what: str) -> None:
        """Requires a threshold of different silos, all among those ``known`` from the step before."""
        distinct = len(set(silos)) == len(silos) and all(silo in known for silo in silos)
        self._require(distinct, f"the list of {what} contains a silo twice, or a silo that is not part of this sum")
        enough = len(silos) >= self.context.threshold
        self._require(enough, f"the list of {what} has {len(silos)} silos, and a sum needs {self.context.threshold}")

    @staticmethod
    def _require(condition: bool, message: str) -> None:
        if not condition:
            raise Objection(message)
