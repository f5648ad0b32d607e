"""scikit-learn's 1,797 handwritten digits, dealt to the silos like cards.

python data.py digits-3-of-3 > digits.txt    # one silo's part, as the client in C reads it
"""

import importlib.util
import re
import sys
from pathlib import Path

import numpy as np


def part(name: str) -> np.ndarray:
    """One row an example: 64 pixels from 0 to 16, and the digit. ``name``: digits-<k>-of-<n>."""
    if (match := re.fullmatch(r"digits-(\d+)-of-(\d+)", name)) is None:
        raise ValueError(f"dataset {name!r} is not digits-<k>-of-<n>")
    spec = importlib.util.find_spec("sklearn")
    if spec is None or not spec.submodule_search_locations:
        raise ModuleNotFoundError("the digits come with scikit-learn: pip install scikit-learn")
    table = np.loadtxt(Path(spec.submodule_search_locations[0]) / "datasets/data/digits.csv.gz", delimiter=",")
    return table.astype(np.int64)[int(match[1]) - 1 :: int(match[2])]


if __name__ == "__main__":
    for *pixels, digit in part(sys.argv[1]).tolist():
        print(digit, *pixels)
