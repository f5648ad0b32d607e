"""Compiles kernels in a background thread. Until one is ready, or if Numba is missing or fails, NumPy does its work."""

import atexit
import importlib.util
import logging
import os
import threading
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

log = logging.getLogger("umbel.fused")

DTYPES = ("bfloat16", "float32")  # of the weights for which there are kernels
LONGEST_WAIT_SECONDS = 60.0  # for the thread, in case it needs a lock that the waiting thread holds


class Kernel(NamedTuple):
    """A function of `umbel.fused.kernels`, for weights of one dtype."""

    name: str
    dtype: str


compiled: dict[Kernel, Callable[..., Any]] = {}


def is_installed() -> bool:
    """Whether Numba can be found. It is not imported."""
    return importlib.util.find_spec("numba") is not None


def compile_kernels(kernels: Sequence[Kernel], is_stopped: Callable[[], bool] = bool) -> None:
    """Adds kernels to `compiled`, one by one. Nothing is written to disk."""
    # If the user's code logs at the level DEBUG, one kernel would add thousands of records to the silo's log.
    numba_log = logging.getLogger("numba")
    numba_log.setLevel(numba_log.level or logging.WARNING)
    try:
        from umbel.fused.kernels import compile_kernel

        for kernel in kernels:
            if kernel not in compiled and not is_stopped():
                compiled[kernel] = compile_kernel(*kernel)
    except Exception as error:  # such as a Numba that does not know this NumPy, or a ban on executable memory
        # The server's log takes no text, but the class of an attached exception and the module that has raised it.
        log.warning("Numba has failed with %s, so the slower NumPy code runs", type(error).__name__, exc_info=True)


def compile_in_background(kernels: Sequence[Kernel]) -> None:
    """Starts `compile_kernels` in a thread, if Numba is installed."""
    if not is_installed():
        log.info("this model would take less CPU time with the extra umbel[fast]")
        return
    exiting = threading.Event()
    thread = threading.Thread(target=compile_kernels, args=(kernels, exiting.is_set), name="compiler", daemon=True)

    def wait_for_thread() -> None:
        if threading.current_thread() is not thread:
            thread.join(LONGEST_WAIT_SECONDS)

    def stop_thread() -> None:
        exiting.set()
        wait_for_thread()

    # SciPy imports this for Numba. Its import registers handlers, which is too late once a fork or the exit has begun.
    importlib.import_module("concurrent.futures.thread")
    thread.start()
    # A forked child, such as a data loader's worker, would inherit Numba's locks without the thread that frees them.
    os.register_at_fork(before=wait_for_thread)
    # LLVM can crash if the process runs its destructors while it compiles.
    atexit.register(stop_thread)
