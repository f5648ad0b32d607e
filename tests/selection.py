"""Keeps pytest from importing a module of tests that `-m` rules out as a whole.

The Makefile divides the tests into suites by folders and markers. pytest applies `-m` only after it has imported every
module, which fails in the small environment of `make test`. So a module may import at its top whatever the markers in
its own `pytestmark` need.
"""

import ast
import functools
import importlib.util
import itertools
import re
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path

import pytest

WITHOUT_TORCH = "not (frameworks or api or cluster or slurm or system)"


def selects(expression: str, markers: Iterable[str]) -> bool:
    """Whether `-m expression` selects a test that has these markers."""
    is_marked = defaultdict(bool, dict.fromkeys(markers, True))
    return bool(eval(expression, {}, is_marked))  # noqa: S307


@functools.cache
def may_select(expression: str, of_module: frozenset[str]) -> bool:
    """Whether it can select a test of a module with these markers. The test may have any others of its own."""
    named = set(re.findall(r"\w+", expression)) - {"and", "or", "not"}
    choices = (own for count in range(len(named) + 1) for own in itertools.combinations(named, count))
    return any(selects(expression, [*of_module, *own]) for own in choices)


def module_markers(path: Path) -> frozenset[str]:
    """Returns the names of the markers in a module's `pytestmark`, without importing the module."""
    source = path.read_text("utf-8")
    if "\npytestmark" not in source:
        return frozenset()
    return frozenset(
        node.attr
        for statement in ast.parse(source).body
        if isinstance(statement, ast.Assign) and ast.unparse(statement.targets[0]) == "pytestmark"
        for node in ast.walk(statement.value)
        if isinstance(node, ast.Attribute) and ast.unparse(node.value) == "pytest.mark"
    )


def pytest_configure(config: pytest.Config) -> None:
    """Plain `pytest` runs what it can in the small environment."""
    if not config.option.markexpr and importlib.util.find_spec("torch") is None:
        config.option.markexpr = WITHOUT_TORCH


def pytest_report_header(config: pytest.Config) -> str | None:
    if config.option.markexpr == WITHOUT_TORCH:
        return "leaving out the tests that need torch, other frameworks or system programs: see `make help`"
    return None


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    expression = config.option.markexpr
    if not expression or not collection_path.match("test_*.py"):
        return None
    return None if may_select(expression, module_markers(collection_path)) else True
