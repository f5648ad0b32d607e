"""Settings of glibc's memory allocator, which have no effect on systems without glibc, and of Python's garbage
collector."""

import ctypes
import gc

# Names and numbers of mallopt(3).
M_TRIM_THRESHOLD = -1
M_MMAP_THRESHOLD = -3


def return_freed() -> None:
    """Return freed memory to the kernel at once. This is for the start, when the model is loaded."""
    _mallopt(M_MMAP_THRESHOLD, 128 * 1024)


def keep_freed() -> None:
    """Keep freed memory for the next arrays of a few MiB. Fresh pages from the kernel would cost more than filling
    them."""
    _mallopt(M_MMAP_THRESHOLD, 8 * 1024 * 1024)
    _mallopt(M_TRIM_THRESHOLD, 32 * 1024 * 1024)


def keep_freed_for_training() -> None:
    """Also keep arrays up to 32 MiB, the most that glibc allows. A batch of small convolutional networks otherwise
    spends a quarter of its time on fresh pages for its activations."""
    _mallopt(M_MMAP_THRESHOLD, 32 * 1024 * 1024)
    _mallopt(M_TRIM_THRESHOLD, 128 * 1024 * 1024)


def collect_less_often() -> None:
    """Makes full garbage collections rarer.

    With 10,000 connected devices, a collection of all objects stops the server for 0.8 s. By default there would be one
    in each round.
    """
    gc.set_threshold(700, 10, 100)


def _mallopt(parameter: int, value: int) -> None:
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(parameter, value)
