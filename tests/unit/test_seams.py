"""Decisions that are made in one place stay there: what a strategy needs, and whether a job's updates are masked."""

import ast
from collections.abc import Callable
from functools import cache
from pathlib import Path

import pytest

from umbel import algorithms
from umbel.manifest import strategies

ROOT = Path(__file__).parents[2]

MAY_NAME_STRATEGIES = {
    "manifest/strategies.py": "the list of the built-in strategies",
    "manifest/migration.py": "their parameters' earlier defaults",
    "frameworks/flower/support.py": "the list of their equivalents in Flower",
    "conformance/scenario.py": "plays a server that sends a FedProx task",
}
MAY_ASK_FOR_MASKS = {
    "secure_aggregation/server_side.py": "decides for the server and the simulation",
    "client/privacy/protection.py": "decides for the silo, and compares the server's job with the approved terms",
    "client/privacy/masked_tasks.py": "the silo's secure implementation",
    "programs/answering_member.py": "compares the server's program with the approved terms",
    "simulation/answer_handler.py": "a virtual silo tells as little of its best round as a masked one",
    "core/strategy_checks.py": "validates the model and the strategy, which the manifest cannot know",
    "core/columns.py": "compares ranks in place of the names of columns, which would bypass the masks",
    "core/gain_keeper.py": "blurs each silo's gain, unless the silos do so before they mask it",
    "privacy/terms.py": "copies the setting into the terms",
    "client/work/task_transfers.py": "sends an update's masked bytes in place of the plain ones",
    "rounds/state.py": "the round engine is told whether a sum has to be unmasked",
    "rounds/transitions.py": "the round engine waits for the unmasking",
    "rounds/queued_silos.py": "masks need the silos connected at the same time, so no round is held",
    "rounds/held_evaluations.py": "for the same reason, an evaluation is repeated instead of being held",
    "simulation/scripted_silos.py": "under masks, a script's closing round follows any change of its weights",
    "server/storage/rewinding.py": "a round that was unmasked cannot be repeated",
    "rounds/view.py": "says so while silos are queued",
    "rounds/evaluation_attempt.py": "tracks the silos of an evaluation's secure sum",
    "rounds/judging.py": "explains why an evaluation's secure sum has failed",
    "core/withheld_metrics.py": "explains that a quorum's possible dropouts raise the threshold",
    "server/handlers/training_session.py": "rejects a client that is too old for a masked evaluation",
    "core/questions/engine.py": "the engine of a program is told the same",
    "server/programs/question_driver.py": "runs the secure sum for which that engine waits",
    "runner/advising_presenter.py": "describes a job",
    "sizing/job.py": "describes a job",
    "sizing/round_time.py": "estimates the time for masks",
    "runner/planning/transfer_time.py": "describes that estimate",
    "runner/reporting.py": "describes a job",
    "server/telemetry/publication.py": "describes a job",
}
OWN_CLASSES = {kind.__name__ for kind in algorithms.BUILT_IN.values()} - {strategies.DEFAULT_STRATEGY}


@cache
def modules() -> dict[str, list[ast.AST]]:
    """Returns all nodes of each module. The runtime's paths are relative to its package."""
    found = {}
    for folder, base in (("runtime/umbel", "runtime/umbel"), ("operator/umbel_operator", "")):
        for path in (ROOT / folder).rglob("*.py"):
            found[path.relative_to(ROOT / base).as_posix()] = list(ast.walk(ast.parse(path.read_text("utf-8"))))
    return found


def modules_with(test: Callable[[ast.AST], bool], *, outside: tuple[str, ...]) -> set[str]:
    return {path for path, nodes in modules().items() if not path.startswith(outside) and any(map(test, nodes))}


def names_a_strategy(node: ast.AST) -> bool:
    """The default strategy may be named as a default, but nothing may be compared with its name."""
    match node:
        case ast.Constant(value=str(text)):
            return text in strategies.STRATEGIES and text != strategies.DEFAULT_STRATEGY
        case ast.Compare():
            return any(getattr(part, "value", None) == strategies.DEFAULT_STRATEGY for part in ast.walk(node))
        case ast.ImportFrom(module=str(module)) if module.startswith("umbel.algorithms"):
            return any(alias.name in OWN_CLASSES for alias in node.names)
    return False


def asks_for_masks(node: ast.AST) -> bool:
    return isinstance(node, ast.Attribute) and node.attr.lstrip("_") in ("secure_aggregation", "masked", "masks")


def test_code_asks_for_a_strategys_traits_and_not_for_its_name() -> None:
    assert modules_with(names_a_strategy, outside=("algorithms/",)) == set(MAY_NAME_STRATEGIES)


def test_only_a_few_modules_ask_whether_a_job_is_masked() -> None:
    """The manifest validates the setting, and the control plane shows it and holds it against a site's policy."""
    asking = modules_with(asks_for_masks, outside=("secure_aggregation/", "manifest/", "operator/"))
    assert asking | {"secure_aggregation/server_side.py"} == set(MAY_ASK_FOR_MASKS)


@pytest.mark.parametrize(
    "code", ['name == "FedAsync"', 'name in ("FedAvg", other)', "from umbel.algorithms.fedasync import FedAsync"]
)
def test_the_usual_ways_to_ask_by_name_are_found(code: str) -> None:
    assert any(map(names_a_strategy, ast.walk(ast.parse(code))))
