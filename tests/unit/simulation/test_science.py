"""The benchmark `science` with one seed and few rounds, which show the direction of each result but not its size."""

import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from umbel.client.environment.job_modules import imports_from

BENCHMARK = Path(__file__).resolve().parents[3] / "benchmarks" / "science"
Study = Callable[..., dict[str, float]]


@pytest.fixture(scope="module")
def studies() -> Iterator[dict[str, Study]]:
    with imports_from(str(BENCHMARK)):
        sys.path.insert(0, str(BENCHMARK))
        from studies import STUDIES

        yield STUDIES


def test_keeping_partial_work_helps_and_so_does_the_proximal_term(studies: dict[str, Study]) -> None:
    found = studies["stragglers"](3, rounds=24, shares=(0.0, 0.9))
    assert found["90% slow, kept"] < 0.9 * found["90% slow, dropped"]
    assert found["0% slow, kept"] == found["0% slow, dropped"]
    assert found["0% slow, kept, μ = 1"] < 0.9 * found["0% slow, kept"]


def test_a_larger_q_is_fairer(studies: dict[str, Study]) -> None:
    found = studies["fairness"](1, rounds=60)
    assert found["q = 3, worst tenth"] < 0.9 * found["q = 0, worst tenth"]


def test_adaptive_strategies_are_better_with_sparse_gradients(studies: dict[str, Study]) -> None:
    found = studies["sparse_gradients"](1, rounds=10)
    assert min(found[name] for name in ("FedAdagrad", "FedAdam", "FedYogi")) > found["FedAvg"] + 0.05


def test_private_heads_are_better_where_labels_differ(studies: dict[str, Study]) -> None:
    found = studies["private_heads"](1, rounds=20)
    assert found["private heads"] > found["one model"] + 0.1
