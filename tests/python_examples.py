"""Runs the examples in the docstrings of the public names, which docs/reference/python.md shows."""

import doctest
import re
import sys
from pathlib import Path

import docstrings
import numpy as np
import pytest

import umbel

DEFINITIONS = {f"{module}.{name}": docstrings.definition(module, name) for module, name in docstrings.public_names()}
EXAMPLES = {name: docstrings.sections(node).get("Example", "") for name, node in DEFINITIONS.items()}
# A file that an example shows: its name is in a comment on its first line. Other examples may use it too.
FILES = re.findall(r"^```python\n# (\w+)\.py\n(.*?)^```$", "\n".join(EXAMPLES.values()), re.MULTILINE | re.DOTALL)


def run_example(name: str, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Runs one example in a folder with the files of all, and fails if it prints something other than it shows."""
    for module, source in FILES:
        (folder / f"{module}.py").write_text(source, "utf-8")
        monkeypatch.delitem(sys.modules, module, raising=False)  # other tests have a client.py too
    monkeypatch.chdir(folder)
    monkeypatch.syspath_prepend(folder)
    session = doctest.DocTestParser().get_doctest(EXAMPLES[name], {"np": np, "umbel": umbel}, name, None, None)
    report: list[str] = []
    try:
        result = doctest.DocTestRunner(verbose=False, optionflags=doctest.ELLIPSIS).run(session, out=report.append)
    finally:
        for module, _ in FILES:
            sys.modules.pop(module, None)
    assert result.attempted, f"{name} has no example"
    assert not result.failed, "".join(report)
