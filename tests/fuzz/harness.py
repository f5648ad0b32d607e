"""What the fuzz tests share. Each calls one of Umbel's parsers in the test's own process, and opens no connection.

Ordinarily a harness tries the same few inputs in every run. With UMBEL_FUZZ_SECONDS, which `make fuzz` sets, it tries
new ones for that long. Keep each find as an `example`, or as a test beside the harness.
"""

import contextlib
import functools
import os
import resource
import signal
import sys
import time
from collections.abc import Callable, Iterator

import psutil
from hypothesis import Phase, settings
from hypothesis import strategies as st

SECONDS = float(os.environ.get("UMBEL_FUZZ_SECONDS") or 0)
# For one input. It needs milliseconds of CPU time, so only a loop without an end comes near the cap.
MAX_CPU_SECONDS = 10
MAX_RESIDENT_BYTES = 512 * 2**20
MAX_RESERVED_BYTES = 4 * 2**30  # allocators reserve far more than they use

TEXT = st.text(st.characters(exclude_categories=()) | st.sampled_from("\ud83d\0\r\n"), max_size=12)
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | TEXT,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXT, inner, max_size=3),
    max_leaves=6,
)
SPLICES = st.binary(max_size=4) | st.sampled_from(
    [b"\xff" * 4, b"\xff\xff\xff\x7f", bytes(4), b"-1", b"999999999", b"1e999", b'"', b"\n", b"[" * 2000]
)


class TooSlow(BaseException):
    """It is no Exception, so that a parser cannot turn it into a refusal."""


def harness(test: Callable[..., None]) -> Callable[..., None]:
    """Decorates a test that has `given`. Its body runs within the caps."""
    test.hypothesis.inner_test = capped()(test.hypothesis.inner_test)
    if not SECONDS:
        return test
    phases = (Phase.explicit, Phase.generate)  # the inputs are small already, and shrinking would take minutes
    batch = settings(derandomize=False, database=None, max_examples=200, phases=phases)(test)

    @functools.wraps(batch, updated=())
    def repeat(**fixtures: object) -> None:
        end = time.monotonic() + SECONDS
        while time.monotonic() < end:
            batch(**fixtures)

    return repeat


@contextlib.contextmanager
def capped() -> Iterator[None]:
    def interrupt(*_: object) -> None:
        raise TooSlow

    handler = signal.signal(signal.SIGPROF, interrupt)
    limits = resource.getrlimit(resource.RLIMIT_DATA)
    if sys.platform == "linux" and limits[0] == resource.RLIM_INFINITY:
        resource.setrlimit(resource.RLIMIT_DATA, (psutil.Process().memory_info().data + MAX_RESERVED_BYTES, limits[1]))
    peak_before = _peak_bytes()
    signal.setitimer(signal.ITIMER_PROF, MAX_CPU_SECONDS)
    try:
        yield
    except TooSlow as error:
        raise AssertionError("the parser does not end") from error
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, handler)
        resource.setrlimit(resource.RLIMIT_DATA, limits)
    assert _peak_bytes() - peak_before < MAX_RESIDENT_BYTES


def _peak_bytes() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


# An edit is a place, how many bytes to remove there (None: as many as are inserted), and the bytes to insert.
Edit = tuple[int, int | None, bytes]
EDITS = st.lists(
    st.tuples(st.integers(0, 2**16), st.none() | st.sampled_from([None, 0, 1, 8, 2**16]), SPLICES), max_size=4
)


def damage(valid: bytes, edits: list[Edit]) -> bytes:
    """Random bytes rarely get past a parser's first check, so the harnesses damage valid inputs."""
    damaged = bytearray(valid)
    for place, removed, inserted in edits:
        start = place % (len(damaged) + 1)
        damaged[start : start + (len(inserted) if removed is None else removed)] = inserted
    return bytes(damaged)
