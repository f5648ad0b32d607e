"""The tutorial as shell commands."""

from __future__ import annotations

import re
from pathlib import Path

from sklearn.linear_model import SGDClassifier
from sklearn.pipeline import Pipeline, make_pipeline
from sklearn.preprocessing import StandardScaler

import umbel

from .text import FENCE, ROOT, root_commands

PAGE = (ROOT / "docs/tutorial.md").read_text("utf-8")
ON_ONE_MACHINE, ON_A_CLUSTER = PAGE.split("\n## 6. ")
FILE = re.compile(r"(Save\sit\sas|Append\sthis\sto)\s`([^`]+)`:\s+$")


def steps(text: str) -> list[str]:
    """Returns the files, the `sh` blocks and the commands with root's prompt, in their order."""
    found = []
    for block in FENCE.finditer(text):
        if file := FILE.search(text[: block.start()]):
            found.append(f"cat {'>' if file[1].startswith('Save') else '>>'} {file[2]} <<'END'\n{block[2]}END\n")
        elif block[1] == "sh":
            found.append(block[2])
        elif block[1] == "console":
            found += root_commands(block[2])
    return found


def trained_classifier(model: Path) -> Pipeline:
    pipeline = make_pipeline(StandardScaler(), SGDClassifier(loss="log_loss"))
    return umbel.sklearn.load(pipeline, model, classes=[0, 1, 2])
