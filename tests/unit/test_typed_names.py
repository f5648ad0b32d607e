"""The lazy names of `umbel` are visible to a type checker, and no others are."""

import re
import subprocess
import sys
from pathlib import Path

import umbel


def test_mypy_knows_every_public_name_and_no_other(tmp_path: Path) -> None:
    program = tmp_path / "program.py"
    program.write_text("import umbel\n" + "".join(f"umbel.{name}\n" for name in [*dir(umbel), "nonsense"]))
    # Imports are not followed, which would take a minute. `make lint` checks that they exist.
    options = ["--config-file=", "--follow-imports=skip", "--no-implicit-reexport", "--no-site-packages"]
    command = [sys.executable, "-m", "mypy", *options, umbel.__file__, program.name]
    said = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    assert re.findall(r'^program.py:.* attribute "(\w+)"', said, re.MULTILINE) == ["nonsense"], said
    assert (umbel.Strategy.__name__, umbel.Run.__name__) == ("Strategy", "Run")
