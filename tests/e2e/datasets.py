"""The silos' datasets, and the gates in them at which a test holds a silo back."""

import contextlib
import fcntl
import signal
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import numpy as np


def rows_of(number: int) -> np.ndarray:
    generator = np.random.default_rng(number)
    x = generator.normal(size=48 + 8 * number)
    return np.column_stack([x, (1 + number) * x + 1 + generator.normal(size=len(x))]).round(3)


def write(folder: Path, silos: Sequence[str]) -> None:
    """Writes a dataset for each silo, or repairs it."""
    for number, silo in enumerate(silos):
        (folder / silo).mkdir(parents=True, exist_ok=True)
        np.savetxt(folder / silo / "rows.csv", rows_of(number), "%.3f", ",", header="x,z", comments="")
        (folder / silo / "fails").unlink(missing_ok=True)
        (folder / silo / "saves").unlink(missing_ok=True)


def spoil(dataset: Path, code: str) -> None:
    if code == "analysis":
        table = dataset / "rows.csv"
        table.write_text(table.read_text().replace("x,z", "x,other"))
    else:
        (dataset / "fails").touch()


@contextlib.contextmanager
def hold(dataset: Path, place: str) -> Iterator[Callable[[], None]]:
    """Holds the silo back at this place of its code, with no time limit. Yields a function that releases it early.

    The data digest skips names that begin with two dots, so the job does not warn of changed data.
    """
    file = dataset / f"..hold-{place}"
    file.touch()
    try:
        yield file.unlink
    finally:
        file.unlink(missing_ok=True)


@contextlib.contextmanager
def gate(file: Path) -> Iterator[Callable[[], bool]]:
    """Whoever opens the file waits until the block ends. Yields a function that tells whether somebody does.

    This is a lease of Linux. It needs no help from the reader, and also holds through a pod's read-only mount. The
    kernel lets the reader pass after 45 s.
    """
    file.touch()
    with file.open("rb+") as held:
        fcntl.fcntl(held, fcntl.F_SETSIG, signal.SIGURG)  # which is ignored, unlike SIGIO
        fcntl.fcntl(held, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield lambda: fcntl.fcntl(held, fcntl.F_GETLEASE) != fcntl.F_WRLCK
