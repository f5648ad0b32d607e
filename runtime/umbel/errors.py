"""The root of Umbel's exceptions, the error that commands show without a traceback, and an exception as text."""

import os
import traceback

OWN = os.path.dirname(__file__)
MOST_FRAMES = 50  # of a traceback in a log
INSTALLED = ("site-packages", "dist-packages")  # a virtual environment has its own, apart from the standard library


class UmbelError(Exception):
    """The base class of all exceptions that Umbel defines.

    Example:
        >>> try:
        ...     umbel.Job("client:app", rounds=-1)
        ... except umbel.UmbelError as error:
        ...     print(error)
        spec.rounds.total: -1 is less than 0; use at least 0
    """


class CliError(UmbelError):
    """An error of the user. The text says in one line what is wrong and how to correct it. The exit code is 2."""


class FieldError(UmbelError):
    """An error that may be about a field of the manifest, with which its text then begins.

    Args:
        field: A path such as ``spec.app.script``, or "".
    """

    manifest_field = ""  # users subclass `umbel.Unsupported`, so the name must not be one that they would choose

    def __init__(self, *args: object, field: str = "") -> None:
        super().__init__(*args)
        self.manifest_field = field

    def __str__(self) -> str:
        return f"{self.manifest_field}: {self.text_without_field}" if self.manifest_field else self.text_without_field

    @property
    def text_without_field(self) -> str:
        return super().__str__()


def described(error: BaseException) -> str:
    """Returns the type and the text of an exception, whose own code may fail to make a text."""
    name = type(error).__name__
    try:
        return f"{name}: {error}" if str(error) else name
    except Exception:
        return name


def place_of(error: BaseException) -> str:
    """Returns the last place in the user's own code, like ``client.py, line 24, in fit``, or else the last of all."""
    return place_in(traceback.extract_tb(error.__traceback__))


def place_in(frames: traceback.StackSummary) -> str:
    own = [frame for frame in frames if not is_library(frame.filename)] or frames
    return f"{os.path.basename(own[-1].filename)}, line {own[-1].lineno}, in {own[-1].name}" if own else ""


def frames_of(error: BaseException) -> list[str]:
    """Returns the places of a traceback, the innermost last. They contain no values, so they may be logged."""
    frames = traceback.extract_tb(error.__traceback__)[-MOST_FRAMES:]
    return [f"{frame.filename}, line {frame.lineno}, in {frame.name}" for frame in frames]


def is_library(file: str) -> bool:
    """Whether a file is part of Umbel, of Python, or of an installed package."""
    return file.startswith((OWN, os.path.dirname(os.__file__), "<frozen ")) or not {*file.split(os.sep)}.isdisjoint(
        INSTALLED
    )
