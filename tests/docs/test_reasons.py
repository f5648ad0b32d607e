"""Every reason that the hub or an agent can report is in the manual, and `umbel status` can explain a silo's.

The reasons are read from the source, so that a new one is found without anybody listing it.
"""

import ast
import importlib
import itertools
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import umbel_operator
from umbel.status import job_reasons as reasons
from umbel.status.reasons import REASONS

PACKAGE = Path(umbel_operator.__file__).parent
DOCS = Path(__file__).parents[2] / "docs"
PAGES = ("reference/conditions.md", "reference/slurm.md", "troubleshooting.md")
WORD = re.compile(r"[A-Z]+[a-z][A-Za-z]*")
# The place of the reason among the arguments.
CALLS = {
    **dict.fromkeys(("ready", "not_ready", "not_placed", "failed", "BackendError", "Decision", "PodState"), 0),
    **dict.fromkeys(("JobStatus", "JobOutcome", "RecordEvent"), 1),
    "Condition": 2,
}
OF_FINISHED = {"ModelKept", "NoModel", "NotYet", "Ended"}
OF_PEERS_PINNED = {"Pinned", "HubVouches"}


def values_of(node: ast.expr, scope: dict[str, Any]) -> Iterator[object]:
    """Yields what an expression can be, as far as that is known without running its function."""
    match node:
        case ast.Constant(value):
            yield value
        case ast.Name(name):
            yield scope.get(name)
        case ast.Attribute(ast.Name(owner), name):
            yield getattr(scope.get(owner), name, None)
        case ast.IfExp(_, one, other):
            yield from (*values_of(one, scope), *values_of(other, scope))


def places_of_reasons(tree: ast.AST) -> Iterator[ast.expr]:
    """A reason is an argument of one of `CALLS`, or stands before its message in a tuple."""
    for node in ast.walk(tree):
        match node:
            case ast.Call(ast.Name(name), arguments) if name in CALLS:
                yield from arguments[CALLS[name] : CALLS[name] + 1]
            case ast.Tuple(elements):
                yield from (one for one, following in itertools.pairwise(elements) if is_message(following))


def is_message(node: ast.expr) -> bool:
    return isinstance(node, ast.JoinedStr) or (isinstance(node, ast.Constant) and " " in str(node.value))


def reasons_in(folder: str) -> set[str]:
    found: set[object] = set()
    for file in (PACKAGE / folder).rglob("[a-z]*.py"):
        places = list(places_of_reasons(ast.parse(file.read_text("utf-8"))))
        if places:
            name = ".".join(file.relative_to(PACKAGE.parent).with_suffix("").parts)
            scope = vars(importlib.import_module(name))
            found.update(value for place in places for value in values_of(place, scope) if isinstance(value, str))
    return {str(value) for value in found if WORD.fullmatch(str(value))}


def reasons_of_agents() -> set[str]:
    return reasons_in("agent") - {"Submit"}  # a pattern for the names of Slurm's own limits


def test_reasons_are_found_in_calls_constants_and_tables() -> None:
    assert {"Unschedulable", "SiloForbids", "NodeFailed", "OverLimit", "DataNotUsable"} <= reasons_of_agents()
    assert {"VolumeNotUsable", "OutputFailed", "NodeLost"} <= reasons_in("hub")


def test_every_reason_is_in_the_manual() -> None:
    constants = {value for value in vars(reasons).values() if isinstance(value, str) and WORD.fullmatch(value)}
    manual = "".join((DOCS / page).read_text("utf-8") for page in PAGES)
    every = reasons_of_agents() | reasons_in("hub") | constants | REASONS.keys()
    assert sorted(reason for reason in every if f"`{reason}`" not in manual) == []


def test_each_reason_of_an_agent_has_a_row() -> None:
    assert sorted(reasons_of_agents() - OF_FINISHED - OF_PEERS_PINNED - REASONS.keys()) == []
