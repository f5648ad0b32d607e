"""Each package's `__init__.py` says what the package is for, and the modules that it points to exist."""

import ast
import re

from .text import ROOT

PACKAGES = sorted(file.parent for part in ("runtime", "operator") for file in (ROOT / part).rglob("__init__.py"))
# A row of a list of modules: their names, two spaces or more, and a description.
LISTED = re.compile(r"^(\w+(?:, \w+)*)/?  +\S", re.MULTILINE)
BEGINNING = re.compile(r"(?:[Ss]tart with|[Bb]egin at) `(\w+)`")


def test_each_package_is_described_by_modules_that_exist() -> None:
    faults = []
    for package in PACKAGES:
        place = package.relative_to(ROOT)
        description = ast.get_docstring(ast.parse((package / "__init__.py").read_text("utf-8"))) or ""
        if not description:
            faults.append(f"{place} has no docstring")
        listed = [name for row in LISTED.findall(description) for name in row.split(", ")]
        for name in [*listed, *BEGINNING.findall(description)]:
            if not (package / f"{name}.py").exists() and not (package / name / "__init__.py").exists():
                faults.append(f"{place} has no module {name}")
    assert faults == []
