"""What a program and its silos can do, and what they are told if they do it wrong."""

import re
from typing import Any

import numpy as np
import pytest

import umbel
from umbel.core.questions.in_process import Outcome, run_in_process
from umbel.sdk.questions import Program


class App:
    @umbel.question
    def count(self, ctx: umbel.QuestionContext, *, name: str = "") -> dict[str, Any]:
        ctx.cache["asked"] = ctx.cache.get("asked", 0) + 1
        return {"asked": ctx.cache["asked"], "silos": ctx.silos, "letters": len(name)}

    @umbel.question
    def refuses(self, ctx: umbel.QuestionContext) -> dict[str, Any]:
        if ctx.silo != "b":
            raise umbel.Refusal("ColumnMissing", "age", "the header is Smith, 71")
        return {}

    @umbel.question
    def raises(self, ctx: umbel.QuestionContext) -> dict[str, Any]:
        return {"x": float("Smith")}

    @umbel.question
    def uneven(self, ctx: umbel.QuestionContext) -> dict[str, Any]:
        return {"x": 0 if ctx.silo == "c" else 0.5}

    def rows(self, ctx: umbel.QuestionContext) -> dict[str, Any]:
        raise AssertionError("is not marked")


def run(program: Program) -> Outcome:
    return run_in_process(program, App(), [umbel.QuestionContext(name) for name in "abc"])


def test_each_silo_has_its_own_cache_and_the_result_is_strict_json() -> None:
    def program(silos: umbel.Silos, ctx: umbel.ProgramContext) -> dict[str, Any]:
        silos.sum("count")
        ctx.write("notes.txt", "é")
        return {**silos.sum("count", name="xy"), "n": len(silos), "odd": np.array([np.nan, np.inf, 0.1])}

    outcome = run(program)
    assert outcome.result == {"asked": 6, "silos": 9, "letters": 6, "n": 3, "odd": [None, None, 0.1]}
    assert outcome.files == {"notes.txt": "é".encode()}


@pytest.mark.parametrize(
    ("program", "message"),
    [
        (lambda silos, _: silos.sum("refuses"), "a, c refused refuses: ColumnMissing (age)"),
        (
            lambda silos, _: silos.sum("raises"),
            "a, b, c refused raises: QuestionFailed (ValueError; see the silo's log",
        ),
        (lambda silos, _: silos.sum("rows"), "UnknownQuestion (marked with @umbel.question: count, raises, refuses,"),
        (lambda silos, _: silos.sum("count", x=1), "InvalidPayload (got an unexpected keyword argument 'x')"),
        (lambda silos, _: silos.sum("uneven"), "'x' is float64 in a and int64 in c"),
        (lambda silos, _: silos.sum("__class__"), "is not a method name"),
        (lambda silos, _: silos.sum("count", name={1}), "silos.sum('count'): name is a set"),
        (lambda _, ctx: ctx.save({"a": {"b": object()}}), "ctx.save: a.b is a object"),
        (lambda _, ctx: ctx.write("../a.txt", ""), "is not a valid result file name"),
        (lambda _, ctx: ctx.write("run.json", ""), "is not a valid result file name"),
        (lambda *_: 1 / 0, "the program raised ZeroDivisionError: division by zero (test_in_process.py, line"),
        (lambda *_: None, "the program returned a NoneType"),
        (lambda *_: {"a": [{1}]}, "the program's result.a is a set"),
    ],
)
def test_a_fault_gets_one_message_without_a_silos_text(program: Program, message: str) -> None:
    with pytest.raises(umbel.ProgramError, match=re.escape(message)) as raised:
        run(program)
    assert "Smith" not in str(raised.value)
