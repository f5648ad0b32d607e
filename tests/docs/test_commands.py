"""Every command of the pages does what it is there for, run as it is written. The jobs of the examples have fewer silos
and rounds here. tests/examples runs `digits` and `stragglers` as they are; nothing runs all rounds of `synthetic`."""

import re
from pathlib import Path

import pytest

from .copy import make, shell, working_copy
from .text import ROOT, Block, blocks, commands

pytestmark = pytest.mark.process

BY_HAND = ("openssl", "umbel server", "umbel client", "curl")  # in test_by_hand, together
NODES = ("recovery.py",)  # in tests/cluster/test_recovery
AS_IT_IS = "umbel run examples/stragglers/job.yaml"  # in tests/examples
TUTORIAL = ROOT / "docs/tutorial.md"  # in test_tutorial, in their order
TARGETS_TO_RUN = ("run",)  # other targets are tests themselves, or take long: what they would do is looked at
MORE_SILOS = re.compile(r"^ +- \{name: silo-([4-9]|\d\d).*\n", re.MULTILINE)


def needs(block: Block, *words: str) -> bool:
    return any(word in block.text for word in words)


ELSEWHERE = [
    pytest.param(block, marks=[pytest.mark.api] if needs(block, "control_plane.py") else [])
    for block in blocks("sh")
    if not needs(block, *BY_HAND, *NODES) and block.page != TUTORIAL
]


@pytest.mark.parametrize("block", ELSEWHERE, ids=str)
def test_commands(block: Block, tmp_path: Path) -> None:
    folder = working_copy(tmp_path)
    for job in (folder / "examples").glob("*/job.yaml"):
        job.write_text(MORE_SILOS.sub("", re.sub(r"\btotal: \d+", "total: 3", job.read_text("utf-8"))), "utf-8")
    for command in commands(block):
        if command == AS_IT_IS:
            continue
        if command.startswith("make "):
            target = command.removeprefix("make ")
            said = make(target, folder, dry=target not in TARGETS_TO_RUN)
        else:
            said = shell(command, folder)
        if command == "make run":
            as_promised(said)
        elif " run " in command and "--dry-run" not in command:
            assert "\nComplete: " in said


def as_promised(said: str) -> None:
    """The end of `make run`, line for line but for its numbers."""
    (shown,) = [block for block in blocks("") if block.page == ROOT / "docs/train/running.md"]
    lines = shown.text.splitlines()
    for line, printed in zip(lines, said.splitlines()[-len(lines) :], strict=True):
        assert line.split()[0] == printed.split()[0]
    (in_readme,) = [block for block in blocks("text") if block.page == ROOT / "README.md"]
    assert {_form(line) for line in in_readme.text.splitlines() if line != "…"} <= set(map(_form, said.splitlines()))


def _form(line: str) -> str:
    return re.sub(r"[\d.]+", "N", line)


def test_every_listed_make_target_exists(tmp_path: Path) -> None:
    folder = working_copy(tmp_path)
    listed = re.findall(r"(?m)^  (\S+)", make("help", folder, dry=False))
    assert {"run", "test", "test-fast", "lint", "bench"} <= set(listed)
    for target in listed:
        make(target, folder, dry=True)
