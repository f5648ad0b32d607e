"""The server's side of a question: adds the answers of all silos."""

from collections.abc import Iterable

import numpy as np

from umbel.aggregation.fixed_point import Form
from umbel.core.questions.answering import Answer
from umbel.sdk.questions import ProgramError, Refusal, SilosRefused


class CollectedAnswers:
    """The answers to the question ``name``, added up as they arrive.

    ``missing`` holds the silos that have neither answered nor refused.
    """

    def __init__(self, name: str, silos: Iterable[str]) -> None:
        self.name = name
        self.missing = set(silos)
        self._sum: Answer | None = None
        self._forms: dict[str, Form] = {}
        self._refusals: dict[str, Refusal] = {}

    def add(self, silo: str, answer: Answer | Refusal) -> None:
        """Only the first answer of a silo counts."""
        if silo not in self.missing:
            return
        self.missing.remove(silo)
        if isinstance(answer, Refusal):
            # The copy lacks the refusal's text, which is only for the silo's own log.
            self._refusals[silo] = Refusal(answer.reason, answer.detail)
            return
        self._forms[silo] = answer.form
        if self._sum is None:
            self._sum = Answer(answer.form, answer.words.copy())
        elif answer.form == self._sum.form:
            # Words are added modulo 2^64 and without carries; see `fixed_point`. `total` reports any other form.
            np.add(self._sum.words, answer.words, out=self._sum.words)

    @property
    def has_sum(self) -> bool:
        """Whether all silos have answered, in one form."""
        return not self.missing and not self._refusals and len(set(self._forms.values())) == 1

    def replace(self, total: Answer) -> None:
        """Replaces a masked sum by the unmasked one."""
        self._sum = total

    def total(self) -> Answer:
        """Returns the sum, still encoded. Raises ProgramError; there is never a sum of only some silos."""
        if self._refusals:
            raise SilosRefused(self.name, self._refusals)
        if self.missing or self._sum is None:
            raise ProgramError(f"{', '.join(sorted(self.missing))} did not answer {self.name}")
        first, *others = sorted(self._forms)
        for other in others:
            if self._forms[other] != self._forms[first]:
                entry, here, there = self._forms[first].difference(self._forms[other])
                raise ProgramError(
                    f"cannot sum the answers to {self.name}: {entry!r} is {here} in {first} and {there} in "
                    f"{other}; every silo must return the same names, shapes and types, even if it has no rows"
                )
        return self._sum
