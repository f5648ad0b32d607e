"""The start pages work for a reader who has only Python and a clone: each installs all that its commands need.

The other tests of the manual run in an environment that has every extra. These make a new one, from pip's index.
"""

import os
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from . import tutorial
from .copy import shell, working_copy
from .text import ROOT

pytestmark = pytest.mark.process

PROMPTED = re.compile(r"^\$ (.*\n)", re.MULTILINE)


@pytest.fixture
def home(tmp_path: Path) -> Iterator[Path]:
    """A reader's home, with a clone, a Python without the tests' packages, and this machine's settings of pip."""
    (working_copy(tmp_path / "clone") / ".venv").unlink()
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/python3").symlink_to(Path(sys.executable).resolve())
    for settings in (".pip", ".config/pip"):
        if (Path.home() / settings).is_dir():
            (tmp_path / settings).parent.mkdir(exist_ok=True)
            (tmp_path / settings).symlink_to(Path.home() / settings)
    yield tmp_path
    shutil.rmtree(tmp_path)  # an environment takes hundreds of megabytes


def type_commands(commands: list[str], home: Path) -> str:
    login = f"unset PYTHONPATH; export PIP_REQUIRE_VIRTUALENV=1 HOME='{home}' PATH='{home}/bin:{os.defpath}'\n"
    return shell("".join([login, *commands]), home / "clone")


def test_the_first_page_leads_to_a_model(home: Path) -> None:
    commands = PROMPTED.findall((ROOT / "docs/index.md").read_text("utf-8"))
    said = type_commands(["python3 -m venv ~/venv\n. ~/venv/bin/activate\n", *commands], home)

    assert "3/3 updates" in said
    (run,) = (home / "clone/runs").iterdir()
    assert {"model.safetensors", "report.html"} <= {file.name for file in run.iterdir()}


def test_the_tutorial_installs_what_its_steps_need(home: Path) -> None:
    page = tutorial.ON_ONE_MACHINE
    said = type_commands([*PROMPTED.findall(page), *tutorial.steps(page), "command -v umbel"], home)

    assert said.splitlines()[-1] == f"{home}/umbel-venv/bin/umbel"
    assert (home / "clone/runs/first/report.html").is_file()
    assert (home / "clone/runs/penguins/model.safetensors").is_file()
