"""Spreads independent work over cores. Unless a process has called `use`, it is done in the caller's thread."""

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

MOST_THREADS = 4  # NumPy needs Python's lock between two operations, so more would mostly wait for it


_threads = 1


def use(cores: int) -> None:
    """Says how many cores this process may keep busy."""
    global _threads
    _threads = min(cores, MOST_THREADS)


def each[Item, Result](work: Callable[[Item], Result], items: Sequence[Item]) -> list[Result]:
    """Returns the results in the order of the items. No work goes on after it has returned or raised."""
    if _threads < 2 or len(items) < 2:
        return [work(item) for item in items]
    with ThreadPoolExecutor(_threads, thread_name_prefix="blocks") as pool:
        return list(pool.map(work, items))
