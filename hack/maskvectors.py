"""Examples of the derivations and words of secure aggregation, for people who write a client in another language.

python hack/maskvectors.py --write    writes docs/protocol/vectors/secure-aggregation.json, which a test compares
"""

import json
import sys
from collections.abc import Sequence
from fractions import Fraction
from pathlib import Path
from typing import Any

import numpy as np
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from umbel.aggregation.fixed_point import encode
from umbel.aggregation.query import Query
from umbel.job import parse, resolve
from umbel.privacy.terms import JobTerms
from umbel.secure_aggregation import answers, census, exact, masks, shamir
from umbel.secure_aggregation.carries import LongNumbers
from umbel.secure_aggregation.silo_sum import NONCE, compute_roll
from umbel.secure_aggregation.update_words import UpdateWords, layout_digest
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb

FILE = Path(__file__).resolve().parents[1] / "docs/protocol/vectors/secure-aggregation.json"
COHORT = {"a": 20, "b": 30, "c": 50}
UPDATE = {"w": [0.5, -0.001], "mean": [-1234.5]}
ANSWER = {"rows": 7, "sums": [2.5, -0.75]}


def _secrets(number: int) -> dict[str, bytes]:
    return {name: bytes([3 * number + place]) * 32 for place, name in enumerate(("mask key", "seal key", "seed"), 1)}


def _public(private: bytes) -> bytes:
    return X25519PrivateKey.from_private_bytes(private).public_key().public_bytes_raw()


def _words(context: pb.SumContext, query: Query) -> UpdateWords:
    spec = {"app": {"client": "a:b"}, "silos": [{"name": name, "dataset": "d"} for name in COHORT]}
    spec["rounds"] = {"partialUpdates": "Rescale"}  # so that the vectors cover its factor
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "job"}, "spec": spec}
    query.up.pack({name: np.array(it) for name, it in UPDATE.items()}, update := query.up.empty())
    header = pb.UpdateHeader(steps_done=5, steps_planned=8)
    return UpdateWords(JobTerms.of(resolve(parse(job))), query, context, "b", header, lambda: [update.data])


def _masked(words: np.ndarray, used: list[masks.Mask], long: Sequence[LongNumbers] = ()) -> str:
    return b"".join(it.tobytes() for it in masks.mask_blocks([words.copy()], used, long)).hex()


def _census(own: dict[str, dict[str, bytes]], roll: bytes) -> dict[str, Any]:
    seal = X25519PrivateKey.from_private_bytes(own["b"]["seal key"])
    shared = {peer: seal.exchange(X25519PublicKey.from_public_bytes(_public(own[peer]["seal key"]))) for peer in "ac"}
    entry = census.encode_entry([pb.MetricShape(name="f1", kind="f1:macro", size=16)], ["f1", "loss"])
    masks.MaskStreams(masks.derive_census_mask("b", peer, it, roll) for peer, it in shared.items()).apply(entry)
    sealed = AESGCM(masks.derive_key(shared["a"], "umbel shares 1", roll, "b", "a")).encrypt(
        NONCE, bytes(66), entry.tobytes()
    )
    return {"b's masked entry": entry.tobytes().hex(), "66 zeros, sealed by b for a": sealed.hex()}


def vectors() -> dict[str, Any]:
    query = Query(Layout.build([("w", "float32", (2,), False), ("mean", "float32", (1,), True)]))
    context = pb.SumContext(kind=pb.SumContext.UPDATES, threshold=3, cohort=COHORT, layout=layout_digest("", query))
    begin, own = context.SerializeToString(deterministic=True), {it: _secrets(n) for n, it in enumerate(COHORT)}
    keys = {
        silo: pb.SiloKeys(mask_key=_public(it["mask key"]), seal_key=_public(it["seal key"])).SerializeToString()
        for silo, it in own.items()
    }
    roll = compute_roll(begin, {silo: pb.SignedKeys(keys=it) for silo, it in keys.items()})
    key, seal = (X25519PrivateKey.from_private_bytes(own["b"][name]) for name in ("mask key", "seal key"))
    used = [masks.derive_own_mask(own["b"]["seed"], roll)]
    used += [masks.derive_pair_mask("b", key, peer, _public(own[peer]["mask key"]), roll) for peer in "ac"]
    shared = seal.exchange(X25519PublicKey.from_public_bytes(_public(own["a"]["seal key"])))
    shares = [(7 + 2**255 * point + 5 * point**2) % shamir.PRIME for point in (1, 2, 3)]
    encoded, update = [it.to_bytes(shamir.SHARE_BYTES, "big") for it in shares], _words(context, query)
    words, (form, answer) = np.concatenate(list(update.blocks())), encode(ANSWER, len(COHORT))
    limbs = np.array(exact.to_limbs(Fraction(-0.1))).view(np.uint64)
    return {
        "begin": begin.hex(),
        "cohort": COHORT,
        "layout": context.layout.hex(),
        "secrets": {silo: {name: it.hex() for name, it in of.items()} for silo, of in own.items()},
        "keys": {silo: it.hex() for silo, it in keys.items()},
        "roll": roll.hex(),
        "shares": [it.hex() for it in encoded],
        "their secret": shamir.reconstruct(shamir.lagrange_coefficients([1, 2, 3]), encoded).hex(),
        "66 zeros, sealed by b for a": AESGCM(masks.derive_key(shared, "umbel shares 1", roll, "b", "a"))
        .encrypt(NONCE, bytes(66), None)
        .hex(),
        "b's update in float32, after 5 of 8 steps, with default settings; mean is a buffer": UPDATE,
        "b's words": [str(it) for it in words.view(np.int64).tolist()],
        "b's masked vector": _masked(words, used),
        "-0.1 as an exact number": [str(it) for it in exact.to_limbs(Fraction(-0.1))],
        "with carries, under the same masks": {
            "b's masked vector": _masked(words, used, update.long_numbers),
            "-0.1 as a masked exact number": _masked(limbs, used, [exact.describe_run(0, 1)]),
            "an answer": ANSWER,
            "its masked words": _masked(answer, used, answers.locate_long_numbers(form)),
        },
        "a census of f1 and loss; b has only f1, as f1:macro of 16 classes": _census(own, roll),
    }


if __name__ == "__main__":
    made = json.dumps(vectors(), indent=1) + "\n"
    if sys.argv[1:] == ["--write"]:
        FILE.write_text(made, "utf-8")
    else:
        print(made, end="")
