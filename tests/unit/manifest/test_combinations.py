"""Every check of a manifest has its counterpart on a cluster: a rule of the CRD, or else the operator."""

import ast
import copy
import inspect
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from api.combinations import AT_APPLY, BY_OPERATOR, KINDS, SETTINGS, WRONG_RESULTS
from api.crds import job, refusals
from unit.operator.hub.world import World

from umbel.manifest.checks import (
    baselines,
    compatibility,
    consistency,
    initial_evaluation,
    preparation,
    privacy_conflicts,
    roles,
)
from umbel.manifest.errors import Fault
from umbel.manifest.fields.scalars import Part, PartWithUnset

PACKAGE = Path(consistency.__file__).parent
# These are about the file, single fields, warnings and changes of a running job.
NO_CHECKS = ("built.py", "document.py", "read.py", "stored.py", "translate.py", "risks.py")
REMEDY = "add a manifest for each to tests/api/combinations.py, and a rule to hack/crd"


def refused() -> set[str]:
    """Returns the lines with which the runtime refuses the manifests that the API server is tested with."""
    pairs = [kind | setting for kind in KINDS.values() for setting in SETTINGS]
    return {line for it in (*AT_APPLY, *BY_OPERATOR, *pairs) for line in refusals(job(**copy.deepcopy(it)))}


def sources_of_faults(tree: ast.AST) -> Iterator[ast.expr]:
    """Yields each place that makes a fault, or yields those of a call."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "Fault":
            yield node
        elif isinstance(node, ast.FunctionDef) and node.returns and ast.unparse(node.returns) == "Iterator[Fault]":
            yielded = (it.value for it in ast.walk(node) if isinstance(it, ast.Yield | ast.YieldFrom))
            yield from (it for it in yielded if isinstance(it, ast.Call) and not ast.unparse(it).endswith(".values()"))


def test_every_check_has_a_manifest_that_it_refuses(monkeypatch: pytest.MonkeyPatch) -> None:
    reached: set[tuple[str, int]] = set()
    create = Fault.__init__

    def recording(*arguments: Any, **keywords: Any) -> None:
        frame = inspect.currentframe()
        while frame := frame and frame.f_back:
            reached.add((frame.f_code.co_filename, frame.f_lineno))
        create(*arguments, **keywords)

    monkeypatch.setattr(Fault, "__init__", recording)
    refused()
    places = [
        (path, range(node.lineno, (node.end_lineno or node.lineno) + 1))
        for path in sorted(PACKAGE.rglob("*.py"))
        if path.name not in NO_CHECKS
        for node in sources_of_faults(ast.parse(path.read_text("utf-8")))
    ]
    missed = {f"{path.name}:{at[0]}" for path, at in places if not any((str(path), line) in reached for line in at)}
    assert places
    assert not missed, REMEDY


def test_every_row_of_the_tables_has_a_manifest_that_it_refuses() -> None:
    """test_programs.py does that for the table of programs."""
    lines = refused()
    rows = [[it.refusal(name) for name in it.strategies] for it in compatibility.CONFLICTS]
    rows += [
        [it.refusal()]
        for table in (privacy_conflicts, preparation, roles, initial_evaluation, baselines)
        for it in table.EXCLUSIONS
    ]
    assert not [str(faults[0]) for faults in rows if lines.isdisjoint(map(str, faults))], REMEDY


def test_no_model_compares_its_fields_itself() -> None:
    """Such a check would escape the tests above. It belongs in `umbel.manifest.checks.consistency`."""
    parts = [
        it
        for it in (*Part.__subclasses__(), *PartWithUnset.__subclasses__())
        if it.__module__.startswith("umbel.manifest.")
    ]
    found = [it.__pydantic_decorators__ for it in parts]
    assert {name for it in found for name in (*it.model_validators, *it.field_validators)} == {
        "_drop_nulls",
        "_generate_name",
        "_integers_as_text",
        "_stock_app",
    }


@pytest.mark.parametrize("number", range(len(BY_OPERATOR)))
def test_the_operator_refuses_what_cel_cannot_before_any_pod(number: int) -> None:
    data = job(**BY_OPERATOR[number])
    lines = refusals(data)
    costly = (
        "spec.app.sample",
        "spec.analysis.",
        "spec.app.config",
        "spec.silos[0].config.",
        "spec.prepare.vocabulary.",
    )
    if BY_OPERATOR[number] not in WRONG_RESULTS:  # the CRD cannot tell whether a job is new
        assert all(line.startswith(costly) or "that train" in line for line in lines), "this needs a rule in CEL"
    world = World(**{"rounds": None, **data["spec"]})
    world.settle()
    assert world.said("Failed") == ("True", "InvalidSpec")
    assert sorted(world.condition("Failed")["message"].splitlines()) == lines
    assert (world.objects, world.clients) == ({}, {})
