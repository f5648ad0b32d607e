"""Calls a program, and gives it the silos to ask."""

import json
import math
from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.fixed_point import decode
from umbel.core.questions.answering import MAX_PAYLOAD, MAX_QUESTIONS, Answer
from umbel.core.questions.packing import pack
from umbel.errors import described, place_of
from umbel.rounds import reasons
from umbel.sdk.questions import QUESTION_NAME, Program, ProgramContext, ProgramError, SilosRefused

Ask = Callable[[str, bytes], Answer]  # from a question's name and its packed payload to the sum; raises ProgramError


class AskedSilos:
    """The `Silos` of a program."""

    def __init__(self, silos: int, ask: Ask) -> None:
        self._silos = silos
        self._ask = ask
        self.asked = 0

    def __len__(self) -> int:
        return self._silos

    def sum(self, name: str, /, **payload: Any) -> dict[str, NDArray[Any]]:
        if not isinstance(name, str) or not QUESTION_NAME.fullmatch(name):
            raise ProgramError(f"silos.sum: {name!r} is not a method name; use the form silos.sum('name', …)")
        packed = pack_arguments(f"silos.sum({name!r})", payload)
        if len(packed) > MAX_PAYLOAD:
            fault = f"the payload has {len(packed) >> 20} MiB; send at most {MAX_PAYLOAD >> 20} MiB with a question"
            raise ProgramError(f"silos.sum({name!r}): {fault}")
        self.asked += 1
        if self.asked > MAX_QUESTIONS:
            raise ProgramError(f"the program has asked {MAX_QUESTIONS:,} questions, which is the limit for a job")
        total = self._ask(name, packed)
        return decode(total.form, total.words)


def pack_arguments(call: str, values: Mapping[str, Any]) -> bytes:
    """Packs what a program gave to ``call``. Raises ProgramError."""
    try:
        return pack(values)
    except TypeError as error:
        raise ProgramError(f"{call}: {error}") from None


def result_of(program: Program, silos: AskedSilos, context: ProgramContext) -> str:
    """Runs a program and returns its result as JSON. Raises ProgramError, also in place of any other exception."""
    try:
        result = program(silos, context)
    except ProgramError:
        raise
    except (Exception, SystemExit) as error:
        raise ProgramError(f"the program raised {described(error)} ({place_of(error)})") from error
    if not isinstance(result, Mapping):
        raise ProgramError(f"the program returned a {type(result).__name__}; return its result as a dict")
    return json.dumps(_to_json_value(result, "result"), indent=1, ensure_ascii=False, allow_nan=False) + "\n"


def reason_of(error: ProgramError) -> str:
    """Returns the reason of the job that fails with this error."""
    return reasons.SILO_REFUSED if isinstance(error, SilosRefused) else reasons.PROGRAM_FAILED


def _to_json_value(value: Any, path: str) -> Any:
    """Arrays become lists. NaN and infinity, which JSON lacks, become null."""
    if isinstance(value, np.ndarray | np.generic):
        value = value.tolist()
    if isinstance(value, Mapping):
        return {str(key): _to_json_value(inner, f"{path}.{key}") for key, inner in value.items()}
    if isinstance(value, list | tuple):
        return [_to_json_value(inner, path) for inner in value]
    if isinstance(value, float):
        return value if math.isfinite(value) else None
    if value is None or isinstance(value, str | int):
        return value
    raise ProgramError(f"the program's {path} is a {type(value).__name__}; use JSON values and NumPy arrays")
