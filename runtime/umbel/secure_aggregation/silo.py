"""A silo's side of secure aggregation: it checks each sum against the approved terms, and answers the server's steps.

Secure aggregation protects a silo against the server, so the server must not be able to weaken it. The settings of a
sum therefore come from the terms that the silo's administrator has approved. The silo also keeps a journal of the sums
that it has helped to unmask, because two sums over the same model with different silos would reveal an update.

Nothing that the server says is taken on trust. After an objection the silo is out of that sum, and says only that.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from google.protobuf.message import DecodeError

from umbel.aggregation.fixed_point import Words
from umbel.aggregation.release import Reducer
from umbel.manifest import strategies
from umbel.manifest.strategies import LEAST_THRESHOLD
from umbel.manifest.traits import Trait
from umbel.privacy.terms import OLD_ENCODING, JobTerms
from umbel.secure_aggregation import census, masks
from umbel.secure_aggregation.carries import LongNumbers
from umbel.secure_aggregation.identity import Identity, Objection
from umbel.secure_aggregation.journal import JournalEntry, UnmaskingJournal
from umbel.secure_aggregation.metric_words import MetricWords
from umbel.secure_aggregation.silo_sum import SiloSum
from umbel.wire import umbel_pb2 as pb

PIECE_BYTES = 60_000  # of words in one message; HTTP takes 64 KiB
REPEATED = "a sum over this model was unmasked before"
START_AGAIN = "a second one could reveal the difference, so start a new job from the last model, with another seed"
LISTED = (
    "the server or a silo runs Umbel 0.3 or older, so the server learns which metrics each silo has a value for; "
    "update that side"
)
UPDATES = pb.SumContext.UPDATES
ANSWERS = pb.SumContext.ANSWERS

Token = tuple[int, int, int]  # server epoch, round, attempt


def token_of(of: pb.SumContext | pb.Task) -> Token:
    return of.epoch, of.round, of.attempt


@dataclass
class PendingMetrics:
    """A silo's metrics that wait for their secure sum. ``subject``: the SHA-256 of their model."""

    token: Token
    subject: bytes
    own: Reducer


@dataclass
class OpenSum:
    """A secure sum in which the silo takes part at the moment.

    ``sum``: None once this silo is out, so that the secrets are gone. ``answers``: the silo's answers, by the digest of
    the server's step. ``steps``: the training steps behind the update.
    """

    id: bytes
    context: pb.SumContext
    sum: SiloSum | None = None
    answers: dict[bytes, list[pb.SumStep]] = field(default_factory=dict)
    steps: list[int] = field(default_factory=list)
    measured: PendingMetrics | None = None
    revealed: bool = False
    out: bool = False

    def leave(self) -> None:
        self.sum = None
        self.answers = {}
        self.out = True


class MaskingSilo:
    """A silo's state in all secure sums of one job.

    ``identity``: reads this silo's files. ``object_``: gets each objection and warning. ``sums``: the newest one of
    each kind. ``measured``: by kind. ``old_encoding``: this silo also takes part in sums without carries, and in
    sums without a census although it pins its peers.
    """

    def __init__(
        self,
        silo: str,
        job_uid: str,
        terms: JobTerms,
        identity: Callable[[], Identity],
        journal: UnmaskingJournal,
        object_: Callable[[str], None],
        *,
        old_encoding: bool = False,
    ) -> None:
        self.silo = silo
        self.terms = terms
        self.sums: dict[int, OpenSum] = {}
        self.measured: dict[int, PendingMetrics] = {}
        self._uid = job_uid
        self._identity = identity
        self._journal = journal
        self._object = object_
        self._old_encoding = old_encoding
        self._warned = False

    def answer(self, step: pb.SumStep) -> list[pb.SumStep]:
        """Returns what to send. A step that comes again, as on a new session, gets the same answer."""
        kind = step.WhichOneof("step")
        held = next((open_sum for open_sum in self.sums.values() if open_sum.id == step.id), None)
        out = [pb.SumStep(id=step.id, out=True)]
        if kind == "out":
            if held is not None:
                held.leave()
            return []
        digest = hashlib.sha256(step.SerializeToString(deterministic=True)).digest()
        try:
            held = held or (self._open(step) if kind == "begin" else None)
            if held is None or held.out:
                return out
            if digest not in held.answers:
                held.answers[digest] = [pb.SumStep(id=step.id, **fields) for fields in self._answer(held, step)]
            return held.answers[digest]
        except Objection as objection:
            self._object(str(objection))
            if held is not None:
                held.leave()
            return out

    def _open(self, step: pb.SumStep) -> OpenSum:
        try:
            context = pb.SumContext.FromString(step.begin)
        except DecodeError:
            raise Objection("the server's description of a sum cannot be read") from None
        if hashlib.sha256(step.begin).digest() != step.id or context.kind not in pb.SumContext.Kind.values()[1:]:
            raise Objection("the server's description of a sum is invalid")
        held = OpenSum(step.id, context)
        self.sums[context.kind] = held
        return held

    def _answer(self, held: OpenSum, step: pb.SumStep) -> Iterator[dict[str, Any]]:
        kind = step.WhichOneof("step")
        current = held.sum
        if current is None:
            yield {"keys": self._begin(held, step.begin)}
        elif kind == "all_keys":
            shares = current.share(step.all_keys.of, self._census_entry(held))
            self._check_encoding(current)
            yield {"shares": pb.BySilo(of=shares), "census": current.census}
        elif kind == "your_shares":
            current.open(step.your_shares.of, step.census)
            if held.measured is not None:
                if self.measured.get(held.context.kind) is held.measured:  # until now the sum could begin again
                    del self.measured[held.context.kind]
                yield from self._metrics(current, held.measured.own)
        elif kind == "survivors":
            signature = current.confirm(step.survivors.names)
            self._entry(held, current)
            yield {"confirm": signature}
        elif kind == "signatures":
            shares = current.reveal(step.signatures.of)
            self._record(held, current)
            held.revealed = True
            yield {"reveal": pb.BySilo(of=shares)}
        else:
            raise Objection("the server has sent a step of the protocol in the wrong order")

    def _begin(self, held: OpenSum, begin: bytes) -> pb.SignedKeys:
        context = held.context
        identity = self._identity()
        self._check(context, identity.approved.terms)
        if context.kind not in (UPDATES, ANSWERS):
            held.measured = self.measured.get(context.kind)
            if held.measured is None or (held.measured.token, held.measured.subject) != (
                token_of(context),
                context.subject,
            ):
                raise Objection("this process has not measured the metrics of this sum, as after a restart")
        opened = SiloSum(self.silo, begin, identity)
        earlier = self._journal.find(context)
        held.sum = opened
        if earlier is not None and earlier.round == context.round and not earlier.fits(context):
            raise Objection(f"{REPEATED}, and a silo's number of examples has changed since; {START_AGAIN}")
        shapes = self._list(held.measured.own, identity) if held.measured and not context.census else []
        return held.sum.advertise(shapes, sorted(earlier.survivors) if earlier else [])

    def _census_entry(self, held: OpenSum) -> Words | None:
        if held.measured is None or not held.context.census:
            return None
        return census.entry_of(census.shapes_of(held.measured.own), self.terms.sent_metrics)

    def _list(self, own: Reducer, identity: Identity) -> list[pb.MetricShape]:
        """Returns the unmasked list that older versions need. A server could pretend to be old, so a silo that guards
        against a modified server by pins does not believe it."""
        if identity.approved.peers is not None and not self._old_encoding:
            raise Objection(f"no metrics are sent: {LISTED}, or accept this with policy.privacy.allowOldEncoding")
        if not self._warned:
            self._warned = True
            self._object(LISTED)
        return census.shapes_of(own)

    def _check(self, context: pb.SumContext, now_approved: JobTerms) -> None:
        terms = self.terms
        roster = len(self.terms.silos)
        if now_approved.preparing_silos and terms.program:
            now_approved = now_approved.of_preparation()
        if now_approved != terms or context.job_uid != self._uid:
            raise Objection("the sum belongs to another job, or to other terms than this process has started with")
        everyone = terms.secure_aggregation == "Everyone" or context.kind == ANSWERS
        least = roster if everyone else max(LEAST_THRESHOLD, roster // 2 + 1, terms.min_cohort)
        if roster < LEAST_THRESHOLD or context.threshold != terms.threshold or terms.threshold < least:
            raise Objection(f"a sum of {context.threshold} among {roster} silos is not approved, or not secure")
        if terms.secure_aggregation == "Everyone" and strategies.has(terms.strategy, Trait.TRAINING_LOSS):
            raise Objection(f"under {terms.strategy} a server could magnify one update, which Everyone rules out")
        if terms.weights is not None and (everyone or not terms.silos.keys() <= terms.weights.keys()):
            raise Objection("the terms have weights that leave a silo out, or that Everyone rules out")
        if self.silo not in context.cohort or not context.cohort.keys() <= terms.silos.keys():
            raise Objection("the cohort lacks this silo, or has one that is not approved")
        if context.kind == UPDATES and not all(
            1 <= examples <= terms.max_examples for examples in context.cohort.values()
        ):
            raise Objection("the cohort has a number of examples that no silo may declare")

    def _check_encoding(self, current: SiloSum) -> None:
        if not current.has_carries and not self._old_encoding:
            older = ", ".join(sorted(silo for silo, keys in current.keys.items() if not keys.carries))
            raise Objection(f"{older if current.context.carries else 'the server'}: {OLD_ENCODING}")

    def _metrics(self, current: SiloSum, own: Reducer) -> Iterator[dict[str, Any]]:
        terms = self.terms
        entries = current.census.values() if current.context.census else None
        layout = MetricWords(current.keys, terms.sent_metrics, terms.threshold, terms.min_cohort, entries)
        long = layout.long_numbers() if current.has_carries else []
        data = b"".join(block.tobytes() for block in masks.masked([layout.encode(own)], current.take_masks(), long))
        for offset in range(0, len(data), PIECE_BYTES):
            yield {"words": pb.Words(offset=offset, data=data[offset : offset + PIECE_BYTES])}

    def _entry(self, held: OpenSum, current: SiloSum) -> JournalEntry:
        """Raises Objection if this sum must not be unmasked."""
        entry = JournalEntry.of(held.context, current.survivors, held.steps)
        earlier = self._journal.find(held.context)
        if earlier is not None and not earlier.allows(entry):
            raise Objection(f"{REPEATED}, with other survivors, weights or steps")
        if held.context.kind == UPDATES and sum(entry.survivors.values()) < self.terms.min_examples:
            raise Objection("the survivors have fewer examples than spec.privacy.minExamples")
        return entry

    def _record(self, held: OpenSum, current: SiloSum) -> None:
        """A sum of answers has every silo, so it cannot be repeated with others."""
        try:
            if held.context.kind != ANSWERS:
                self._journal.write(held.context, self._entry(held, current))
        except OSError as error:
            raise Objection(f"the journal of sums cannot be written: {error.strerror}") from None

    # ---- for the work that is summed

    def find(self, kind: int, token: Token) -> OpenSum | None:
        held = self.sums.get(kind)
        return held if held is not None and token_of(held.context) == token else None

    def steps_before(self, held: OpenSum) -> list[int] | None:
        """Returns the done and planned steps with which this round has to be repeated; None if it is free."""
        earlier = self._journal.find(held.context)
        return earlier.steps if earlier and earlier.round == held.context.round else None

    def mask(
        self, held: OpenSum, subject: bytes, blocks: Callable[[], Iterator[Words]], long: Sequence[LongNumbers] = ()
    ) -> Callable[[], Iterator[Words]]:
        """Returns what yields the masked vector, as often as an upload needs it. ``subject``: the SHA-256 of what this
        silo has worked on. ``long``: the vector's long numbers. Raises Objection."""
        if held.sum is None:
            raise Objection("this silo is out of the sum")
        if subject != held.context.subject:
            raise Objection("this silo got another model or question than the one that all silos have signed")
        if self.steps_before(held) not in (None, held.steps):
            raise Objection(f"{REPEATED}, and this training took other steps, or does not count them; {START_AGAIN}")
        taken = held.sum.take_masks()
        carried = long if held.sum.has_carries else ()
        return lambda: masks.masked(blocks(), taken, carried)
