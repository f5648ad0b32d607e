"""A silo's side of secure aggregation: checks each sum against the approved terms, and answers the server's messages.

Secure aggregation protects a silo against the server, so the server must not be able to weaken it. The settings of a
sum therefore come from the terms that the silo's administrator has approved. The silo also keeps a journal of the sums
that it has helped to unmask, because two sums over the same model with different silos would reveal an update.

Nothing that the server says is taken on trust. A failed check raises Objection. The silo then leaves that sum, and
tells the server only that it is out.

A `pb.SumStep` is called a message here. "Steps" always means the optimizer steps of a training.
"""

import hashlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
from google.protobuf.message import DecodeError

from umbel.aggregation.fixed_point import Words
from umbel.aggregation.release import Reducer
from umbel.manifest import strategies
from umbel.manifest.strategies import LEAST_THRESHOLD
from umbel.manifest.traits import Trait
from umbel.privacy.terms import JobTerms
from umbel.secure_aggregation import census, masks, server_parameters
from umbel.secure_aggregation.carries import LongNumbers
from umbel.secure_aggregation.evaluation_census import EvaluationCensus
from umbel.secure_aggregation.identity import Identity, Objection
from umbel.secure_aggregation.metric_words import MetricWords
from umbel.secure_aggregation.silo_sum import SiloSum
from umbel.secure_aggregation.unmasking_journal import JournalEntry, UnmaskingJournal
from umbel.wire import umbel_pb2 as pb

CHUNK_BYTES = 60_000  # of masked metrics in one message; HTTP takes 64 KiB
REPEATED = "a sum over this model was unmasked before"
START_AGAIN = "a second sum could reveal the difference, so start a new job from the last model, with another seed"
UNWRITABLE = "the journal of sums cannot be written"
UPDATES = pb.SumContext.UPDATES
ANSWERS = pb.SumContext.ANSWERS

Token = tuple[int, int, int]  # server epoch, round, attempt


def token_of(message: pb.SumContext | pb.Task) -> Token:
    """Returns what identifies the attempt, and so matches a task with its sums."""
    return message.epoch, message.round, message.attempt


def _check_encoding(context: pb.SumContext) -> None:
    """Raises Objection unless the server has signaled the only encoding that a silo uses."""
    if not context.carries:
        raise Objection("the server asks for a sum without carries, which would reveal more than the sum")
    if context.kind not in (UPDATES, ANSWERS) and not context.census:
        raise Objection("the server asks for a sum without a census, which would reveal this silo's list of metrics")


@dataclass
class PendingMetrics:
    """A silo's metrics that wait for their secure sum.

    Attributes:
        subject: The SHA-256 of the model on which the metrics were measured.
    """

    token: Token
    subject: bytes
    reducer: Reducer


@dataclass
class OpenSum:
    """A secure sum in which the silo currently takes part.

    Attributes:
        sum: The silo's keys and shares. It is None once the silo has left the sum, so that the secrets are gone.
        answers: The silo's replies, by the digest of the server's message.
        training_steps: The `encode_steps` of the training behind the update. It is empty for other kinds of sums.
        settings_digest: See `digest_settings`.
        metrics: The metrics that the silo adds, if this is a sum of metrics.
    """

    id: bytes
    context: pb.SumContext
    sum: SiloSum | None = None
    answers: dict[bytes, list[pb.SumStep]] = field(default_factory=dict)
    training_steps: list[int] = field(default_factory=list)
    settings_digest: int = 0
    metrics: PendingMetrics | None = None
    min_survivors: int = 0  # see `MetricWords`
    revealed: bool = False
    out: bool = False

    def leave(self) -> None:
        self.sum = None
        self.answers = {}
        self.out = True


class MaskingSilo:
    """A silo's state in all secure sums of one job.

    Args:
        load_identity: Reads this silo's key, certificate and approved terms.
        report: Receives the text of each objection and warning.

    Attributes:
        sums: The newest sum of each `SumContext.Kind`.
        pending_metrics: The newest metrics for each `SumContext.Kind`.
    """

    def __init__(
        self,
        silo: str,
        job_uid: str,
        terms: JobTerms,
        load_identity: Callable[[], Identity],
        journal: UnmaskingJournal,
        report: Callable[[str], None],
    ) -> None:
        self.silo = silo
        self.terms = terms
        self.sums: dict[int, OpenSum] = {}
        self.pending_metrics: dict[int, PendingMetrics] = {}
        self._uid = job_uid
        self._evaluation_census = EvaluationCensus(terms)
        self._load_identity = load_identity
        self._journal = journal
        self._report = report

    def answer(self, message: pb.SumStep) -> list[pb.SumStep]:
        """Returns the replies to a server's message. A repeated message, as on a new session, gets the same replies."""
        kind = message.WhichOneof("step")
        open_sum = next((candidate for candidate in self.sums.values() if candidate.id == message.id), None)
        refusal = [pb.SumStep(id=message.id, out=True)]
        if kind == "out":
            if open_sum is not None:
                open_sum.leave()
            return []
        digest = hashlib.sha256(message.SerializeToString(deterministic=True)).digest()
        try:
            if open_sum is None and kind == "begin":
                open_sum = self._register_sum(message)
            if open_sum is None or open_sum.out:
                return refusal
            if digest not in open_sum.answers:
                replies = [pb.SumStep(id=message.id, **fields) for fields in self._reply_to(open_sum, message)]
                open_sum.answers[digest] = replies
            return open_sum.answers[digest]
        except Objection as objection:
            self._report(str(objection))
            if open_sum is not None:
                open_sum.leave()
            return refusal

    def _register_sum(self, message: pb.SumStep) -> OpenSum:
        try:
            context = pb.SumContext.FromString(message.begin)
        except DecodeError:
            raise Objection("cannot parse the server's secure aggregation request") from None
        known_kinds = pb.SumContext.Kind.values()[1:]  # the first value stands for a field that is not set
        if hashlib.sha256(message.begin).digest() != message.id or context.kind not in known_kinds:
            raise Objection("the server sent an invalid secure aggregation request")
        open_sum = OpenSum(message.id, context)
        self.sums[context.kind] = open_sum
        return open_sum

    def _reply_to(self, open_sum: OpenSum, message: pb.SumStep) -> Iterator[dict[str, Any]]:
        """Yields the fields of each SumStep with which the silo answers."""
        kind = message.WhichOneof("step")
        silo_sum = open_sum.sum
        if silo_sum is None:
            yield {"keys": self._begin_sum(open_sum, message.begin)}
        elif kind == "all_keys":
            shares = silo_sum.share(message.all_keys.of, self._make_census_entry(open_sum))
            yield {"shares": pb.BySilo(of=shares), "census": silo_sum.census}
        elif kind == "your_shares":
            silo_sum.receive_shares(message.your_shares.of, message.census)
            # Metrics are sent at once. An update or an answer goes through `mask` when it is ready.
            if open_sum.metrics is not None:
                yield from self._mask_metrics(open_sum, silo_sum, open_sum.metrics.reducer)
        elif kind == "survivors":
            signature = silo_sum.confirm(message.survivors.names)
            self._check_survivors(open_sum, silo_sum)
            # Metrics stay pending until now, because a dropout before this message can make their sum begin again.
            if open_sum.metrics is not None and self.pending_metrics.get(open_sum.context.kind) is open_sum.metrics:
                del self.pending_metrics[open_sum.context.kind]
            yield {"confirm": signature}
        elif kind == "signatures":
            shares = silo_sum.reveal(message.signatures.of)
            # The journal comes first, so that no crash can make the silo forget a share that it has sent.
            self._write_journal(open_sum, silo_sum)
            open_sum.revealed = True
            yield {"reveal": pb.BySilo(of=shares)}
        else:
            raise Objection("the server sent a protocol step out of order")

    def _begin_sum(self, open_sum: OpenSum, begin: bytes) -> pb.SignedKeys:
        """Checks the context, creates this sum's secrets, and returns their public keys."""
        context = open_sum.context
        identity = self._load_identity()
        self._check_context(context, identity.approved.terms)
        _check_encoding(context)
        if context.kind not in (UPDATES, ANSWERS):
            metrics = open_sum.metrics = self.pending_metrics.get(context.kind)
            if metrics is None or metrics.token != token_of(context) or metrics.subject != context.subject:
                raise Objection("this process has not measured the metrics of this sum, as after a restart")
        open_sum.sum = SiloSum(self.silo, begin, identity)
        earlier = self._journal.find(self._journal_context(context))
        if earlier is not None and earlier.round == context.round and not earlier.has_same_weights(context):
            raise Objection(f"{REPEATED}, and a silo's number of examples has changed since; {START_AGAIN}")
        return open_sum.sum.advertise(sorted(earlier.survivors) if earlier else [])

    def _make_census_entry(self, open_sum: OpenSum) -> Words | None:
        if open_sum.metrics is None:
            return None
        metrics = open_sum.metrics.reducer
        entry = census.encode_entry(census.describe_metrics(metrics), self.terms.sent_metrics)
        return np.concatenate([entry, self._evaluation_census.encode(metrics)])

    def _check_context(self, context: pb.SumContext, now_approved: JobTerms) -> None:
        """Checks that the sum follows the approved terms, and that these terms are secure.

        Args:
            now_approved: The terms in the silo's file, which may have changed since this process started.

        Raises:
            Objection: The silo must not take part in this sum.
        """
        terms = self.terms
        silo_count = len(terms.silos)
        # The sums of spec.prepare run as a program, under terms that are derived from those of the training.
        if now_approved.preparing_silos and terms.program:
            now_approved = now_approved.of_preparation()
        if now_approved != terms or context.job_uid != self._uid:
            raise Objection("the sum belongs to another job, or has different terms than this process started with")
        everyone = terms.secure_aggregation == "Everyone" or context.kind == ANSWERS
        # Without a majority, two separate groups could each confirm their own list of survivors.
        min_threshold = silo_count if everyone else max(LEAST_THRESHOLD, silo_count // 2 + 1, terms.min_cohort)
        if silo_count < LEAST_THRESHOLD or context.threshold != terms.threshold or terms.threshold < min_threshold:
            raise Objection(f"a sum of {context.threshold} among {silo_count} silos is not approved, or not secure")
        # The mode `Everyone` promises that no update can dominate the sum. A large weight would do that, and so would
        # a strategy that scales by the loss, given a model on which only one silo does badly.
        if terms.secure_aggregation == "Everyone" and strategies.has(terms.strategy, Trait.TRAINING_LOSS):
            raise Objection(f"under {terms.strategy} a server could magnify one update, which Everyone rules out")
        if terms.weights is not None and (everyone or not terms.silos.keys() <= terms.weights.keys()):
            raise Objection("the terms have weights that exclude a silo, or that Everyone rules out")
        if terms.is_masked_evaluation and context.kind != pb.SumContext.EVALUATION_METRICS:
            raise Objection("an evaluation job has only a sum of evaluation metrics")
        if self.silo not in context.cohort or not context.cohort.keys() <= terms.silos.keys():
            raise Objection("the cohort does not include this silo, or includes a silo that is not approved")
        if context.kind == UPDATES and not all(
            1 <= examples <= terms.max_examples for examples in context.cohort.values()
        ):
            raise Objection("the cohort has a number of examples that no silo may declare")
        if context.kind == UPDATES:
            server_parameters.check_update_context(terms, context)

    def _mask_metrics(self, open_sum: OpenSum, silo_sum: SiloSum, metrics: Reducer) -> Iterator[dict[str, Any]]:
        """Yields the masked vector in chunks, as the fields of SumSteps."""
        terms = self.terms
        entries = silo_sum.census.values()
        layout = MetricWords(
            entries, terms.sent_metrics, terms.threshold, terms.min_cohort, evaluation=self._evaluation_census
        )
        open_sum.min_survivors = layout.min_survivors
        blocks = masks.mask_blocks([layout.encode(metrics)], silo_sum.take_masks(), layout.long_numbers())
        data = b"".join(block.tobytes() for block in blocks)
        for offset in range(0, len(data), CHUNK_BYTES):
            yield {"words": pb.Words(offset=offset, data=data[offset : offset + CHUNK_BYTES])}

    def _journal_context(self, context: pb.SumContext) -> pb.SumContext:
        """Returns the sum as the journal sees it.

        An evaluation job's code may ignore the server's model. So all its sums count as one, whatever model or round
        the server names. Otherwise two of them with different survivors would reveal one silo's histogram.
        """
        if not self.terms.is_masked_evaluation:
            return context
        return pb.SumContext(kind=context.kind, subject=self._uid.encode(), cohort=context.cohort)

    def _check_survivors(self, open_sum: OpenSum, silo_sum: SiloSum) -> JournalEntry:
        """Checks that the sum of these survivors may be unmasked, and returns its journal entry.

        Raises:
            Objection: Unmasking could reveal a silo's values, or would violate the terms.
        """
        context = self._journal_context(open_sum.context)
        entry = JournalEntry.of(context, silo_sum.survivors, open_sum.training_steps)
        earlier = self._journal.find(context)
        if earlier is not None and not earlier.allows(entry):
            raise Objection(f"{REPEATED}, with other survivors, weights or steps")
        if len(silo_sum.survivors) < open_sum.min_survivors:
            raise Objection("after these dropouts, a gain of spec.results.compareWith could rest on too few silos")
        if open_sum.context.kind == UPDATES and sum(entry.survivors.values()) < self.terms.min_examples:
            raise Objection("the survivors have fewer examples than spec.privacy.minExamples")
        return entry

    def _write_journal(self, open_sum: OpenSum, silo_sum: SiloSum) -> None:
        try:
            # A sum of answers has every silo, so it cannot be repeated with others.
            if open_sum.context.kind != ANSWERS:
                self._journal.write(self._journal_context(open_sum.context), self._check_survivors(open_sum, silo_sum))
        except OSError as error:
            raise Objection(f"{UNWRITABLE}: {error.strerror}") from None

    # ---- for the tasks whose results are summed

    def find(self, kind: int, token: Token) -> OpenSum | None:
        open_sum = self.sums.get(kind)
        return open_sum if open_sum is not None and token_of(open_sum.context) == token else None

    def find_required_steps(self, open_sum: OpenSum) -> list[int] | None:
        """If this round was unmasked before, returns the `OpenSum.training_steps` that the training has to repeat."""
        earlier = self._journal.find(open_sum.context)
        if earlier and earlier.round == open_sum.context.round:
            return earlier.steps
        # A majority of the silos has unmasked any earlier sum, so one of them is in this sum too. That peer's signed
        # keys name the earlier survivors.
        peers_keys = open_sum.sum.keys.values() if open_sum.sum else ()
        was_unmasked = any(self.silo in keys.bound for keys in peers_keys)
        return self._journal.find_uploaded_steps(open_sum.context) if was_unmasked else None

    def knows_required_steps(self, open_sum: OpenSum) -> bool:
        """Whether `find_required_steps` is final. After an earlier upload, that needs the peers' keys."""
        has_peers_keys = open_sum.sum is not None and bool(open_sum.sum.keys)
        return has_peers_keys or self._journal.find_uploaded_steps(open_sum.context) is None

    def mask(
        self,
        open_sum: OpenSum,
        subject: bytes,
        blocks: Callable[[], Iterator[Words]],
        long_numbers: Sequence[LongNumbers] = (),
    ) -> Callable[[], Iterator[Words]]:
        """Returns a function that yields the masked vector in blocks. An upload calls it again for each retry.

        Args:
            subject: The SHA-256 of the model or question that this silo got.
            blocks: Yields the plain vector, the same at each call.

        Raises:
            Objection: The vector must not enter this sum.
        """
        if open_sum.sum is None:
            raise Objection("this silo is excluded from the sum")
        if subject != open_sum.context.subject:
            raise Objection("this silo received a different model or question than all silos signed")
        required_steps = self.find_required_steps(open_sum)
        if required_steps is not None and self._journal.has_other_settings(open_sum.context, open_sum.settings_digest):
            raise Objection(f"{REPEATED}, and the server has changed its settings since; {START_AGAIN}")
        if required_steps not in (None, open_sum.training_steps):
            raise Objection(f"{REPEATED}, but the step count differs or was not reported; {START_AGAIN}")
        silo_masks = open_sum.sum.take_masks()
        if open_sum.context.kind == UPDATES:
            try:
                self._journal.note_upload(open_sum.context, open_sum.training_steps, open_sum.settings_digest)
            except OSError as error:
                raise Objection(f"{UNWRITABLE}: {error.strerror}") from None
        return lambda: masks.mask_blocks(blocks(), silo_masks, long_numbers)
