"""Compares a benchmark's figures with their aims, and decides which misses fail it."""


def report(what: str, found: float, *, at_most: float) -> None:
    """Prints a time, or the memory of a process, beside its aim. These vary between runs, so a miss does not fail."""
    verdict = "" if found <= at_most else "  MISSED"
    print(f"{what}: {found:.4g} (aim: at most {at_most:g}){verdict}", flush=True)


def require(what: str, found: float, *, at_most: float) -> None:
    """Prints a figure that is the same in every run, such as a number of bytes. A miss fails the benchmark."""
    report(what, found, at_most=at_most)
    if not found <= at_most:
        raise SystemExit(f"{what}: the aim was missed")
