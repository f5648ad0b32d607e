"""Secure aggregation of the answers to a question. It needs every silo, so no dropout is ever recovered."""

import hashlib
from collections.abc import Callable, Iterable

import numpy as np

from umbel.aggregation.fixed_point import FLOAT, INTEGER, LIMB_BITS, LIMBS, Form, FormEntry
from umbel.core.questions.answering import Answer
from umbel.core.questions.collected_answers import CollectedAnswers
from umbel.privacy.endorsement import framed
from umbel.secure_aggregation.carries import LimbOrder, LongNumbers
from umbel.secure_aggregation.masking_silo import ANSWERS, MaskingSilo, OpenSum, Token
from umbel.secure_aggregation.server_sum import ServerSum
from umbel.wire import umbel_pb2 as pb

CHECKSUM = FormEntry("", INTEGER, ())  # the last entry in the form of a masked answer


def subject_of(name: str, payload: bytes) -> bytes:
    """Returns the digest of a question. All silos sign it, so the server cannot ask each of them another one."""
    return hashlib.sha256(framed(name, payload)).digest()


def locate_long_numbers(form: Form) -> list[LongNumbers]:
    """Returns where an answer has its floats."""
    runs = []
    start = 0
    for entry in form.entries:
        if entry.type == FLOAT:
            runs.append(LongNumbers(start, entry.words // LIMBS, LIMBS, LIMB_BITS, LimbOrder.BY_LIMB))
        start += entry.words
    return runs


def mask_answer(silo: MaskingSilo, open_sum: OpenSum, subject: bytes, answer: Answer) -> Answer:
    """Returns a masked copy of the answer, with the checksum as one more entry. Raises Objection."""
    blocks = silo.mask(open_sum, subject, lambda: iter([answer.words.copy()]), locate_long_numbers(answer.form))
    return Answer(Form((*answer.form.entries, CHECKSUM)), np.concatenate(list(blocks())))


class AnswerSum(ServerSum):
    """The server's secure sum of the answers to one question.

    Args:
        patience: The question's timeout, after which its attempt is abandoned anyway.
    """

    def __init__(
        self,
        uid: str,
        token: Token,
        subject: bytes,
        silos: Iterable[str],
        send: Callable[[str, pb.SumStep], None],
        now: float,
        patience: float,
    ) -> None:
        (epoch, number, attempt) = token
        cohort = dict.fromkeys(silos, 0)  # answers are not weighted, so there are no numbers of examples
        context = pb.SumContext(kind=ANSWERS, job_uid=uid, epoch=epoch, round=number, attempt=attempt, subject=subject)
        context.threshold = len(cohort)
        context.carries = True
        context.cohort.update(cohort)
        super().__init__(context, send, now, patience)

    def unmask_answers(self, answers: CollectedAnswers) -> bool:
        """Replaces the masked sum in ``answers`` by the plain one. Returns False if a share or an answer was wrong."""
        total = answers.total()
        if total.form.entries[-1:] != (CHECKSUM,) or not self.unmask(total.words, locate_long_numbers(total.form)):
            return False
        answers.replace(Answer(Form(total.form.entries[:-1]), total.words[:-1]))
        return True
