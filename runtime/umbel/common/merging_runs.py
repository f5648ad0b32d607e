"""Merges neighbors in a sequence until each run of them passes a privacy threshold."""

from collections.abc import Callable


def merge_runs(length: int, passes: Callable[[slice], bool]) -> list[slice]:
    """Splits a sequence into consecutive runs, each of which ends as soon as it passes.

    A remainder joins the runs before it until the result passes too. So nothing is left over that a reader could
    recover by subtraction. A result of one run may not pass.
    """
    runs = []
    start = 0
    for stop in range(1, length + 1):
        if stop == length or passes(slice(start, stop)):
            runs.append(slice(start, stop))
            start = stop
    while len(runs) > 1 and not passes(runs[-1]):
        runs[-2:] = [slice(runs[-2].start, length)]
    return runs
