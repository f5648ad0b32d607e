"""The examples in the docstrings of `umbel.flower` give the results which they show."""

from pathlib import Path

import pytest
from python_examples import EXAMPLES, run_example

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # of the typer that Flower needs


@pytest.mark.parametrize("name", [name for name in EXAMPLES if name.startswith("umbel.flower.")])
def test_an_example_gives_what_it_shows(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    run_example(name, tmp_path, monkeypatch)
