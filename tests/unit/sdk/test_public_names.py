"""Each public name is described, with its parameters and with an example that gives the result which it shows."""

import doctest
import os
from pathlib import Path
from typing import Any

import docstrings
import pytest
from python_examples import DEFINITIONS, EXAMPLES, FILES, run_example

os.environ.setdefault("KERAS_BACKEND", "jax")

FRAMEWORKS = ("umbel.torch.", "umbel.jax.", "umbel.keras.", "umbel.lightning.", "umbel.transformers.")
# The frameworks warn about each other's deprecations, and advise on speed.
WITH_FRAMEWORK = (pytest.mark.frameworks, pytest.mark.filterwarnings("ignore"))


@pytest.mark.parametrize("name", DEFINITIONS)
def test_a_public_name_has_a_description_its_parameters_and_an_example(name: str) -> None:
    node = DEFINITIONS[name]
    for part in (node, *docstrings.members(node)):
        sections = docstrings.sections(part)
        assert sections[""], f"{part.name} has no description"
        arguments, attributes = (dict(docstrings.items(sections.get(title, ""))) for title in ("Args", "Attributes"))
        assert docstrings.parameters(part) - {*arguments, *attributes} == set(), f"{part.name} does not describe these"
        assert arguments.keys() - docstrings.parameters(part) == set(), f"{part.name} does not have these parameters"
    assert any(step.want for step in doctest.DocTestParser().get_examples(EXAMPLES[name])), "no example shows a result"


def test_no_two_examples_have_a_file_of_the_same_name() -> None:
    assert len(dict(FILES)) == len(set(FILES))


def with_marks(name: str) -> Any:
    if name == "umbel.run":
        return pytest.param(name, marks=pytest.mark.process)
    return pytest.param(name, marks=WITH_FRAMEWORK if name.startswith(FRAMEWORKS) else ())


# tests/flower/check_examples.py runs those that need Flower, and tests/api/test_submit.py those that need a hub.
ELSEWHERE = ("umbel.flower.", "umbel.submit", "umbel.attach", "umbel.SubmittedJob")


@pytest.mark.parametrize("name", [with_marks(name) for name in EXAMPLES if not name.startswith(ELSEWHERE)])
def test_an_example_gives_what_it_shows(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    run_example(name, tmp_path, monkeypatch)
