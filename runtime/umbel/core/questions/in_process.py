"""Runs a program and its silos in one process, with the encoding and the sum of a real job."""

import copy
import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from umbel.core.questions.answering import Answer, Respondent
from umbel.core.questions.asking import AskedSilos, pack_arguments, result_of
from umbel.core.questions.collected_answers import CollectedAnswers
from umbel.core.questions.packing import unpack
from umbel.sdk.questions import Program, ProgramContext, QuestionContext, Refusal, SilosRefused


@dataclass
class Outcome:
    """The results of a program that ran in this process.

    ``text`` is the content of result.json. ``saved`` lists each state that the program saved, if that was asked for.
    """

    text: str = ""
    warning: str = ""
    files: dict[str, bytes] = field(default_factory=dict)
    questions: list[str] = field(default_factory=list)
    saved: list[dict[str, Any]] = field(default_factory=list)

    @property
    def result(self) -> dict[str, Any]:
        return dict(json.loads(self.text))


@dataclass
class _InMemory:
    """A place for a program's files and saved states that needs no disk."""

    outcome: Outcome
    keep_saved: bool
    on_progress: Callable[[str], None]
    journaling: bool = True
    warning: str = ""

    def save(self, state: Mapping[str, Any]) -> None:
        packed = pack_arguments("ctx.save", state)
        if self.keep_saved:
            self.outcome.saved.append(unpack(packed))

    def write(self, name: str, content: bytes) -> None:
        self.outcome.files[name] = content

    def progress(self, text: str) -> None:
        self.on_progress(text)


def run_in_process(
    program: Program,
    app: object,
    silos: Sequence[QuestionContext],
    *,
    config: Mapping[str, Any] | None = None,
    state: Mapping[str, Any] | None = None,
    keep_saved: bool = False,
    progress: Callable[[str], None] = lambda text: None,
) -> Outcome:
    """Runs a program against ``silos``, and returns its outcome.

    The program gets the analysis, the thresholds, the seed and by default the config of the first silo.

    Args:
        state: The saved state with which the program starts, as after a restart.

    Raises:
        ProgramError: The program failed. The cause of a SilosRefused is the first silo's own Refusal.
    """
    outcome = Outcome()
    first = silos[0]
    respondents = {
        silo.silo or f"silo-{number}": Respondent(app, replace(silo, silos=len(silos)))
        for number, silo in enumerate(silos, 1)
    }

    def ask(name: str, payload: bytes) -> Answer:
        outcome.questions.append(name)
        answers = CollectedAnswers(name, respondents)
        refusals = []
        for silo, respondent in respondents.items():
            try:
                answers.add(silo, respondent.answer(name, payload))
            except Refusal as refusal:
                refusals.append(refusal)
                answers.add(silo, refusal)
        try:
            return answers.total()
        except SilosRefused as error:
            raise error from refusals[0]

    keeper = _InMemory(outcome, keep_saved, progress)
    context = ProgramContext(
        keeper,
        config=copy.deepcopy(first.config if config is None else config),
        seed=first.seed,
        analysis=copy.deepcopy(first.analysis),
        min_examples=first.min_examples,
        min_cohort=first.min_cohort,
        state=dict(state or {}),
        named_silos=list(respondents) if first.by_silo else (),
    )
    outcome.text = result_of(program, AskedSilos(len(silos), ask), context)
    outcome.warning = keeper.warning
    return outcome
