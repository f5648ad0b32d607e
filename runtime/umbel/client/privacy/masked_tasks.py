"""Masks the results of a silo's tasks, and gives `umbel.secure_aggregation` its session, its files and its clock.

The steps of a secure sum arrive on the session, independently of the task. `take` answers each of them, and a task
waits in `until` for the step that it needs: the start of the sum before it trains, and the masks before it sends.

An `OpenSum` whose ``sum`` is None means that this silo has dropped out of it.
"""

import asyncio
import contextlib
import hashlib
import logging
import os
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

from umbel.aggregation import checks
from umbel.aggregation.blur import SECRET_BYTES, Blur
from umbel.aggregation.fixed_point import Words
from umbel.client.channel.process import CodeFault
from umbel.client.privacy import privacy_file
from umbel.client.protocol.current_link import Link
from umbel.client.protocol.running_task import Reply, RunningTask
from umbel.client.protocol.transfer import Transfer
from umbel.client.reporting import explanations, notices
from umbel.client.reporting.notices import Notices
from umbel.common import files
from umbel.common.contracts.continued_job import EarlierJob
from umbel.common.contracts.protocol_features import CARRIES, CENSUS, SECURE_AGGREGATION
from umbel.core.questions.answering import Answer
from umbel.errors import CliError, UmbelError
from umbel.privacy.terms import JobTerms
from umbel.secure_aggregation import answers, scaling_rule, server_parameters, training
from umbel.secure_aggregation.identity import Identity, Objection
from umbel.secure_aggregation.masking_silo import ANSWERS, UPDATES, MaskingSilo, OpenSum, Token, token_of
from umbel.secure_aggregation.unmasking_journal import UnmaskingJournal
from umbel.secure_aggregation.update_words import UnfitUpdate
from umbel.wire import umbel_pb2 as pb
from umbel.wire.credentials import Credentials
from umbel.wire.transport import TransportError

log = logging.getLogger("umbel.client")

BLUR_FILE = "blur-secret"


def _load_blur(path: Path) -> Blur:
    """Returns the blur of this silo's gains. Its secret is made at the first start. Raises CodeFault."""
    try:
        if not files.exists(path) or path.stat().st_size != SECRET_BYTES:
            files.replace(path, Blur().secret, mode=0o600, durable=True)
        return Blur(path.read_bytes())
    except OSError as error:
        fault = f"the secret that blurs this silo's gains cannot be saved ({error.strerror})"
        raise CodeFault(
            f"{path}: {fault}; free up disk space, and make sure that the client's user can read and write the file"
        ) from None


class MaskedTasks:
    """The `SiloAggregation` of a job with secure aggregation. Every result is masked before it leaves the silo.

    Args:
        file: The file given by ``--privacy``.
        terms: The terms of the sums. The default is the terms in ``file``.

    Attributes:
        declared: The numbers of examples that this silo has declared most recently.

    Raises:
        CliError: The silo is not set up for secure aggregation, for example because it has no certificate.
    """

    needs_buffer_values = True

    def __init__(
        self,
        file: Path,
        silo: str,
        state: Path,
        credentials: Credentials | None,
        *,
        terms: JobTerms | None = None,
    ) -> None:
        if credentials is None:
            raise CliError("secure aggregation needs --tls, since the silo signs with the key of its certificate")
        self.declared: deque[int] = deque(maxlen=4)
        self._file = file
        self._terms = terms or privacy_file.read(file).terms
        self.features: Sequence[str] = (SECURE_AGGREGATION, CARRIES, CENSUS, scaling_rule.name_rule(self._terms))
        self._name = silo
        self._state = state
        self._credentials = credentials
        self._notices = Notices(state)
        self._changed = asyncio.Event()
        self._silo: MaskingSilo | None = None
        self._blur = Blur()
        self._answer: tuple[bytes, Answer] | None = None  # with the id of its sum

    @property
    def silo(self) -> MaskingSilo:
        assert self._silo is not None, "set by join"
        return self._silo

    def outdated(self, welcome: pb.Welcome) -> str:
        """Returns why this silo refuses the server's encoding or scaling of updates; empty if it does not."""
        if CARRIES not in welcome.features:
            return "the server's secure aggregation has no carries, and would reveal more than the sum; upgrade it"
        if not self._terms.program and not scaling_rule.agrees(self._terms, welcome.features):
            return scaling_rule.MISMATCH
        return ""

    def declares(self, examples: int) -> None:
        """Remembers a declared number of examples. An open attempt may still use an earlier one as the weight."""
        # A repeated number moves to the end, so that the oldest one is forgotten first.
        if examples in self.declared:
            self.declared.remove(examples)
        self.declared.append(examples)

    def join(self, job_uid: str) -> None:
        """Opens the journal of unmasked sums, and the secret of the blur. Raises CodeFault."""
        # One journal serves all uids, or a server could get an empty one by naming another uid.
        path = self._state / "sums.jsonl"
        try:
            _take_over(path)
            journal = UnmaskingJournal(_whole_lines(path), partial(_append, path))
        except OSError, ValueError:
            fault = "the journal of secure sums cannot be read, so a repeated sum could reveal an update"
            raise CodeFault(f"{path}: {fault}; restore it, or start a new job with a new state folder") from None
        if self._terms.comparison is not None:
            self._blur = _load_blur(self._state / BLUR_FILE)
        self._silo = MaskingSilo(
            silo=self._name,
            job_uid=job_uid,
            terms=self._terms,
            load_identity=self._identity,
            journal=journal,
            report=self._object,
        )

    def _identity(self) -> Identity:
        """Loads the key, the certificates and the terms. They are read for each sum, because the agent renews them."""
        credentials = self._credentials
        try:
            pems = [path.read_bytes() for path in (credentials.key, credentials.certificate, credentials.authorities)]
            return Identity.of(privacy_file.read(self._file), pems[0], pems[1], pems[2], time.time())
        except (OSError, UmbelError) as error:
            raise Objection(str(error)) from None

    def _object(self, why: str) -> None:
        """Reports an objection in the silo's log and notices."""
        log.error("secure aggregation: %s", why)
        self._notices.tell(notices.ROUND, f"secure aggregation: {why}")

    async def take(self, link: Link, step: pb.SumStep) -> None:
        """Answers one step of a secure sum. Raises TransportError."""
        replies = self.silo.answer(step)
        # This wakes every task in `until`. Those that have to wait on get the new event.
        self._changed.set()
        self._changed = asyncio.Event()
        for reply in replies:
            await link.send(pb.ClientMessage(sum=reply))

    async def until(self, kind: int, token: Token, ready: Callable[[OpenSum], bool]) -> OpenSum:
        """Returns a sum once it is ready, or this silo is out of it."""
        while (open_sum := self.silo.find(kind, token)) is None or not (open_sum.sum is None or ready(open_sum)):
            await self._changed.wait()
        return open_sum

    async def prepare(self, running: RunningTask) -> None:
        """Fixes how much a training has to do. Declines an invalid task, or one whose sum this silo has left."""
        try:
            server_parameters.check_task(self._terms, running.task)
        except Objection as objection:
            self._object(str(objection))
            running.reply = running.declined(pb.DECLINE_ERROR)
            return
        if running.task.phase != pb.TRAIN:
            return
        open_sum = await self.until(UPDATES, token_of(running.task), self.silo.knows_required_steps)
        if open_sum.sum is None:
            running.reply = running.declined(pb.DECLINE_ERROR)
        elif self._terms.secure_aggregation == "Everyone":
            # Everyone allows no partial updates, whatever the task says. So a wrap-up is taken back too.
            running.task.accepts_partial = False
            running.work.stopping = False
        elif steps := self.silo.find_required_steps(open_sum):
            # This round was unmasked before, and a second sum with other steps would reveal the difference.
            # ``steps`` is [done, planned], and 0 asks for a full training.
            running.repeat(steps[0] if steps[0] != steps[1] else 0)

    async def received(self, transfer: Transfer, model: memoryview) -> None:
        """Hashes the downloaded model. A result is masked only if all silos have signed this digest."""
        transfer.sha256 = (await asyncio.to_thread(hashlib.sha256, model)).digest()

    async def seal(self, running: RunningTask, reply: Reply, transfer: Transfer) -> Reply:
        """Returns the reply with everything of the data masked. ``running.masked`` then yields an update's bytes."""
        try:
            if isinstance(reply, pb.Evaluation):
                model_digest = running.model_sha256 or transfer.sha256
                return training.mask_evaluation(self.silo, running.task, reply, model_digest, self._blur)
            assert isinstance(reply, pb.UpdateHeader), "a decline needs no masks"
            return await self._masked(running, reply, transfer)
        except UnfitUpdate as unfit:
            self._object(explanations.refused(pb.RejectReason.Value(unfit.fault), self._terms.max_abs))
            if unfit.fault in (checks.NOT_FINITE, checks.OUT_OF_RANGE):
                return running.declined(pb.DECLINE_OUT_OF_RANGE)
        except Objection as objection:
            self._object(str(objection))
        return running.declined(pb.DECLINE_ERROR)

    async def _masked(self, running: RunningTask, header: pb.UpdateHeader, transfer: Transfer) -> pb.UpdateHeader:
        """Waits for the masks, sets ``running.masked``, and returns the header of the masked update."""
        open_sum = await self.until(
            UPDATES, token_of(running.task), lambda pending: pending.sum is not None and pending.sum.has_masks
        )
        masked, blocks = training.mask_update(
            self.silo,
            open_sum,
            running.task,
            header,
            job=transfer.job,
            model_digest=transfer.sha256,
            declared_examples=self.declared,
            stopped=running.work.was_stopped,
            reply_bound=transfer.reply_bound,
            frames=partial(transfer.frames, gradients=header.gradients, buffer_values=True),
        )
        running.masked = partial(as_frames, blocks)
        return masked

    def subject_of(self, name: str, payload: bytes) -> bytes:
        return answers.subject_of(name, payload)

    async def answer(self, link: Link, question: pb.Question, subject: bytes, plain: Answer) -> Answer | None:
        """Returns the masked answer, the same one for each try; None if this silo is out of the sum."""
        token = (question.epoch, question.number, question.attempt)
        open_sum = await self.until(ANSWERS, token, lambda pending: pending.sum is not None and pending.sum.has_masks)
        if open_sum.sum is not None and (self._answer is None or self._answer[0] != open_sum.id):
            try:
                self._answer = open_sum.id, answers.mask_answer(self.silo, open_sum, subject, plain)
            except Objection as objection:
                self._object(str(objection))
                open_sum.leave()
                await link.send(pb.ClientMessage(sum=pb.SumStep(id=open_sum.id, out=True)))
        return self._answer[1] if open_sum.sum is not None and self._answer is not None else None

    def cancel(self, message: pb.Cancel) -> None:
        """Drops out of the sum of a canceled training, and so discards that sum's secrets."""
        open_sum = self.silo.sums.get(UPDATES)
        # Cancel has no epoch, so only the round and the attempt are compared.
        if (
            open_sum
            and message.phase == pb.TRAIN
            and token_of(open_sum.context)[1:] == (message.round, message.attempt)
        ):
            open_sum.leave()

    async def settled(self, running: RunningTask) -> None:
        """Returns when the server needs nothing more for the sums that have this task's result."""
        kinds = (UPDATES, pb.SumContext.TRAINING_METRICS) if running.masked else (pb.SumContext.EVALUATION_METRICS,)
        # Evaluations by silo are sent without masks, so they have no sum to wait for. Neither has a decline.
        masked_types = pb.UpdateHeader if self._terms.by_silo else pb.UpdateHeader | pb.Evaluation
        for kind in kinds if isinstance(running.reply, masked_types) else ():
            if not (await self.until(kind, token_of(running.task), lambda pending: pending.revealed)).revealed:
                return


def as_frames(blocks: Callable[[], Iterator[Words]]) -> Iterator[memoryview]:
    """Yields masked blocks as bytes. An objection ends the upload without a retry."""
    try:
        for block in blocks():
            yield block.data.cast("B")
    except Objection as objection:
        raise TransportError(str(objection), retry=False) from None


def _take_over(path: Path) -> None:
    """Copies the journal of the job that this one continues, where the first model may have been summed already."""
    earlier = EarlierJob.from_environment()
    if earlier is not None and not files.exists(path) and files.exists(earlier.state / path.name):
        files.replace(path, (earlier.state / path.name).read_bytes(), durable=True)


def _whole_lines(path: Path) -> list[str]:
    """Returns the journal's lines. An unfinished one is cut off, since shares are revealed only after a whole line."""
    with contextlib.suppress(FileNotFoundError):
        # The parts are the complete lines, the last newline, and an unfinished line.
        parts = path.read_bytes().rpartition(b"\n")
        if parts[2]:
            os.truncate(path, len(parts[0]) + len(parts[1]))
        return parts[0].decode().splitlines()
    return []


def _append(path: Path, line: str) -> None:
    """Appends a line to the journal, and waits until it is on the disk. Raises OSError."""
    with path.open("ab", buffering=0) as file:
        old_size = file.tell()
        data = f"{line}\n".encode()
        if file.write(data) != len(data):
            file.truncate(old_size)
            raise OSError(0, "the disk is full")
        os.fsync(file.fileno())
    # A new file survives a crash only if its folder is synced too.
    if not old_size:
        files.sync(path.parent)
