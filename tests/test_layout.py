"""The rule of tests/README.md that a program can check."""

import re
from pathlib import Path

TESTS = Path(__file__).parent
IMPORT = re.compile(r"^\s*(?:from|import) (?!aiohttp)[\w., ]*\btest_\w+", re.MULTILINE)


def test_no_module_imports_a_module_of_tests() -> None:
    """A module may name itself, in the program of a child process."""
    found = [
        f"{path.relative_to(TESTS)}: {line.strip()}"
        for path in TESTS.rglob("*.py")
        for line in IMPORT.findall(path.read_text("utf-8"))
        if not line.endswith(path.stem)
    ]
    assert found == []
