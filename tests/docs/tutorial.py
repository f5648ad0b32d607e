"""The tutorial, and the analysis that runs on the same demo, as shell commands."""

import re
from pathlib import Path

import numpy as np
import pandas as pd
from safetensors.numpy import load_file

from .text import FENCE, ROOT, root_commands

PAGE = (ROOT / "docs/tutorial.md").read_text("utf-8")
ON_ONE_MACHINE, ON_A_CLUSTER = PAGE.split("\n## 6. ")
ANALYSIS = (ROOT / "docs/analyze/analytics.md").read_text("utf-8").split("\n## Run it on a hub")[1].split("\n## ")[0]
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


def accuracy(file: Path, rows: pd.DataFrame) -> float:
    model = load_file(file)
    x = (rows[["bill_length_mm", "bill_depth_mm", "flipper_length_mm"]].to_numpy() - [45, 17, 200]) / [5, 2, 15]
    predicted = np.array(["Adelie", "Chinstrap", "Gentoo"])[(x @ model["weight"] + model["bias"]).argmax(1)]
    return float((predicted == rows["species"]).mean())
