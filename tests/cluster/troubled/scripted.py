"""Training code that does what scripts do in their own process: worker processes, signals, an event loop, an exit."""

import asyncio
import getpass
import logging
import multiprocessing
import os
import signal
import sys
import threading
from pathlib import Path

import numpy as np

import umbel
from umbel.tensors.layout import Array


def double(number: int) -> int:
    return 2 * number


def worked(method: str) -> list[int]:
    with multiprocessing.get_context(method).Pool(2) as pool:
        return pool.map(double, [1, 2])


async def waited() -> int:
    await asyncio.sleep(0)
    return 1


def use_files() -> None:
    """In the image, the working directory is read-only and has this file."""
    if __file__.startswith("/app/"):
        assert getpass.getuser() == "umbel"
        Path("logs").mkdir(exist_ok=True)
        Path("logs/copy").write_text(Path("scripted.py").read_text())


class Scripted(umbel.Client):
    def initial(self, ctx: umbel.Context) -> dict[str, object]:
        use_files()
        return {"w": np.zeros(4)}

    def num_examples(self, ctx: umbel.Context) -> int:
        return 10

    def fit(self, parameters: dict[str, Array], ctx: umbel.Context) -> umbel.Update:
        assert threading.current_thread() is threading.main_thread()
        assert threading.active_count() == 1
        assert (signal.getsignal(signal.SIGTERM) == signal.SIG_DFL) == ("SLURM_JOB_ID" not in os.environ)
        assert signal.getsignal(signal.SIGINT) == signal.default_int_handler
        assert "grpc" not in sys.modules
        signal.signal(signal.SIGALRM, lambda *_: None)
        assert [worked(method) for method in ("fork", "spawn", "forkserver")] == [[2, 4]] * 3
        assert asyncio.run(waited()) == 1
        logging.basicConfig(format="own format: %(message)s", level=logging.INFO, force=False)
        logging.info("trained")
        use_files()
        parameters["w"] = parameters["w"] + 1
        return umbel.Update(parameters)

    def evaluate(self, parameters: dict[str, Array], ctx: umbel.Context) -> umbel.Evaluation:
        if ctx.silo == "silo-3":
            sys.exit("enough")
        return umbel.Evaluation(5, {"loss": float(np.sum(parameters["w"]))})


app = Scripted()
