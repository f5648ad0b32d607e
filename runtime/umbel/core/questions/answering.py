"""The silo's side of a question: calls a marked method and encodes what it returns."""

import inspect
from dataclasses import dataclass

import numpy as np

from umbel.aggregation.fixed_point import MAX_WORDS, Form, Unencodable, Words, encode
from umbel.core.questions.packing import unpack
from umbel.errors import described, place_of
from umbel.sdk.questions import QuestionContext, Refusal, questions_of

QUESTION_FAILED = "QuestionFailed"
MAX_PAYLOAD = 64 << 20  # bytes
MAX_ANSWER = 8 * MAX_WORDS + (16 << 20)  # bytes, with the form
MAX_QUESTIONS = 1_000_000  # of one job


@dataclass(frozen=True, slots=True)
class Answer:
    """One silo's answer to a question, or the sum of all answers, encoded as integers.

    ``form`` has the names, shapes and types of the values, and ``words`` their 64-bit limbs.
    """

    form: Form
    words: Words

    def to_bytes(self) -> bytes:
        """Returns the length of the form (8 bytes), the form as JSON, and the words; all little-endian."""
        form = self.form.text.encode()
        # The padding aligns the words, so that they can be read without a copy.
        form += b" " * (-len(form) % 8)
        return b"".join((len(form).to_bytes(8, "little"), form, self.words.astype("<u8", copy=False).data))

    @classmethod
    def from_bytes(cls, body: bytes | bytearray) -> Answer:
        """The words are a view of ``body``. Raises ValueError."""
        start = 8 + int.from_bytes(body[:8], "little")
        form = Form.from_text(body[8:start].decode())
        if len(body) != start + 8 * form.words:
            raise ValueError("the answer's length does not match its form")
        return cls(form, np.frombuffer(body, "<u8", form.words, start))


class Respondent:
    """The object that answers questions for one silo, by calling the user's marked methods."""

    def __init__(self, app: object, context: QuestionContext) -> None:
        self._app = app
        self._context = context
        self._offered = questions_of(app)

    def answer(self, name: str, payload: bytes) -> Answer:
        """Calls the app's method ``name`` with the packed arguments, and encodes its result.

        Raises:
            Refusal: The question cannot be answered. Any exception in the user's code becomes the cause of a Refusal.
        """
        if name not in self._offered:
            raise Refusal("UnknownQuestion", f"marked with @umbel.question: {', '.join(self._offered) or 'nothing'}")
        method = getattr(self._app, name)
        try:
            arguments = unpack(payload)
            inspect.signature(method).bind(self._context, **arguments)
        except (ValueError, TypeError) as error:
            raise Refusal("InvalidPayload", str(error)) from None
        try:
            returned = method(self._context, **arguments)
        except Refusal:
            raise
        except (Exception, SystemExit) as error:
            text = f"{name} raised {described(error)} ({place_of(error)})"
            raise Refusal(QUESTION_FAILED, f"{type(error).__name__}; see the silo's log for details", text) from error
        try:
            return Answer(*encode(returned, self._context.silos))
        except Unencodable as error:
            raise Refusal(error.reason, str(error)) from None
