from pathlib import Path

import pytest


@pytest.fixture(autouse=True)
def own_algorithm(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(Path(__file__).parents[2] / "examples/custom-algorithm")
