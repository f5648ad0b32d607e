"""Programs that see only sums: the questions that a silo answers, and the function at the server that asks them.

    class Ages:
        @umbel.question
        def moments(self, ctx, *, centre):
            ages = load(ctx.dataset.path)
            return {"rows": len(ages), "total": (ages - centre).sum()}

    def program(silos, ctx):
        found = silos.sum("moments", centre=0.0)
        return {"mean": found["total"] / found["rows"]}

docs/programs.md has the manual.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol, TypeVar

from numpy.typing import NDArray

from umbel.errors import UmbelError
from umbel.sdk.context import Dataset

Method = TypeVar("Method", bound=Callable[..., Any])

MARK = "__umbel_question__"
QUESTION_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_]{0,62}")
REASON = re.compile(r"[A-Z][A-Za-z0-9]{0,62}")
FILE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}\.[A-Za-z0-9]{1,16}")
RESULT_FILE = "result.json"
TAKEN = (RESULT_FILE, "job.yaml", "run.json", "report.html", "server.log", "simulation.yaml", "energy.yaml")  # by a run
MAX_DETAIL = 300  # characters


def question(method: Method) -> Method:
    """Marks a method ``def name(self, ctx, **payload)`` as one that the job's program may ask. No other can be asked.

    It returns numbers and arrays by name, with the same names, shapes and types in every silo. Booleans and integers
    are summed as int64, and floats as float64. The answer must depend only on the silo's data and on the payload.
    """
    if not QUESTION_NAME.fullmatch(method.__name__):
        raise TypeError(f"{method.__name__}: the name of a question is a letter and at most 62 letters, digits or _")
    setattr(method, MARK, True)
    return method


def questions_of(app: object) -> list[str]:
    """Returns the names of an object's marked methods."""
    return [name for name in dir(type(app)) if getattr(getattr(type(app), name, None), MARK, None) is True]


class Refusal(UmbelError):
    """A question raises this if the silo cannot or will not answer.

    The hub gets ``reason``, a word like ``MissingColumn``, and ``detail``, which must hold nothing of the data: at most
    what the manifest says, like the name of a declared column. ``text`` is for the silo's own log.
    """

    def __init__(self, reason: str, detail: str = "", text: str = "") -> None:
        if not REASON.fullmatch(reason):
            raise ValueError(f"{reason!r} is no reason code; write one word in CamelCase, like MissingColumn")
        super().__init__(reason, detail, text)
        self.reason, self.text = reason, text
        self.detail = "".join(it if it.isprintable() else " " for it in detail[:MAX_DETAIL])

    @property
    def public(self) -> str:
        """What the hub gets."""
        return f"{self.reason} ({self.detail})" if self.detail else self.reason

    def __str__(self) -> str:
        return self.text or self.public


class ProgramError(UmbelError):
    """A program raises this to fail the job. The text becomes the job's message."""


class SilosRefused(ProgramError):
    """`Silos.sum` raises this if a silo refuses. ``refusals``: by the silo's name, without their ``text``."""

    def __init__(self, question: str, refusals: Mapping[str, Refusal]) -> None:
        super().__init__(question, refusals)
        self.question, self.refusals = question, dict(refusals)

    def __str__(self) -> str:
        alike: dict[str, list[str]] = {}
        for silo, refusal in sorted(self.refusals.items()):
            alike.setdefault(refusal.public, []).append(silo)
        return "; ".join(f"{', '.join(silos)} refused {self.question}: {why}" for why, silos in alike.items())


@dataclass(frozen=True)
class QuestionContext:
    """What a question can find out about its job and its silo.

    ``analysis``: the approved spec.analysis as JSON, or None. ``table``: the site's settings for the data set's table.
    ``silos``: how many take part. ``cache``: this silo's own dict, for example for its rows; a restart empties it. Keep
    nothing in ``self``, which all silos of a simulation share. ``state_dir``: a folder that survives a restart, if the
    silo has one.
    """

    silo: str = ""
    dataset: Dataset = field(default_factory=lambda: Dataset(""))
    config: Mapping[str, Any] = field(default_factory=dict)
    seed: int = 0
    analysis: Mapping[str, Any] | None = None
    table: Mapping[str, Any] = field(default_factory=dict)
    min_examples: int = 11
    min_cohort: int = 3
    silos: int = 1
    state_dir: Path | None = None
    cache: dict[Any, Any] = field(default_factory=dict, repr=False)


class Silos(Protocol):
    """The silos of a job, as its program sees them."""

    def __len__(self) -> int: ...

    def sum(self, name: str, /, **payload: Any) -> dict[str, NDArray[Any]]:
        """Asks every silo a question and returns the sums of their answers; a number is an array without dimensions.

        ``payload``: JSON values and NumPy arrays, nested at will; a tuple arrives as a list. Raises SilosRefused.
        """


class ProgramStorage(Protocol):
    """What keeps a program's work."""

    journaling: bool
    warning: str

    def save(self, state: Mapping[str, Any]) -> None: ...

    def write(self, name: str, content: bytes) -> None: ...

    def progress(self, text: str) -> None: ...


@dataclass(frozen=True)
class ProgramContext:
    """What a program can find out about its job. ``analysis``: spec.analysis as JSON, or None.

    After a crash the program is called again from its beginning. ``state`` is then what it last gave to `save`, and
    empty if it never did. Sums that it got since then come from a journal, without asking the silos again.
    """

    _keeper: ProgramStorage = field(repr=False)
    config: Mapping[str, Any] = field(default_factory=dict)
    seed: int = 0
    analysis: Mapping[str, Any] | None = None
    min_examples: int = 11
    min_cohort: int = 3
    state: dict[str, Any] = field(default_factory=dict, repr=False)

    def save(self, state: Mapping[str, Any]) -> None:
        """Keeps JSON values and NumPy arrays as `state`, also for a restart, and empties the journal."""
        state = dict(state)
        self._keeper.save(state)
        self.state.clear()
        self.state.update(state)

    def write(self, name: str, content: bytes | str) -> None:
        """Writes a file of the result, which lies beside result.json."""
        if not FILE_NAME.fullmatch(name) or name in TAKEN:
            raise ProgramError(f"ctx.write: {name!r} cannot be a result's file; use a plain name like model.json")
        self._keeper.write(name, content.encode() if isinstance(content, str) else content)

    def progress(self, text: str) -> None:
        """Tells in a few words what the program is doing, for the job's status."""
        self._keeper.progress(text)

    def warn(self, text: str) -> None:
        """Tells what the result lacks. Once the job is complete, its status has the last such text as its message."""
        self._keeper.warning = str(text)

    @contextlib.contextmanager
    def without_journal(self) -> Iterator[None]:
        """Sums within the block are not written to disk, and are asked again after a crash. This is for large ones."""
        before, self._keeper.journaling = self._keeper.journaling, False
        try:
            yield
        finally:
            self._keeper.journaling = before


Program = Callable[[Silos, ProgramContext], Mapping[str, Any]]
