"""``python -m frameworks.new_processes``: trains the scripts of test_contract.py with a new process in each round.

This process imports the frameworks, which takes most of the time, and nothing of the scripts. For each round it forks a
process, which imports the scripts and trains each of them once. Only files in the current folder reach the next one:
for each script its model, its committed state and its ``ctx.state_dir``.
"""

from __future__ import annotations

import gc
import importlib
import logging
import multiprocessing
import os
import sys
import warnings
from pathlib import Path

from umbel.core import silo_state
from umbel.core.working_copy import kept_arrays

FRAMEWORKS = ("torch._dynamo", "lightning", "transformers.trainer", "keras")


def train_round(number: int) -> None:
    from .silo import Silo
    from .test_contract import IN_NEW_PROCESSES, SCRIPTS, one_round
    from .torch_scripts import ROUNDS

    warnings.simplefilter("ignore")
    logging.disable(logging.WARNING)
    for place, name in enumerate(IN_NEW_PROCESSES):
        print(f"round {number} of {name}", file=sys.stderr)
        (folder := Path(str(place)).resolve()).mkdir(exist_ok=True)
        script = SCRIPTS[name]()
        silo = Silo(script.app(), rounds=ROUNDS, state={}, state_dir=folder)
        if number > 1:
            silo.round = number - 1
            silo.model, silo.settings["state"] = (
                silo_state.from_bytes((folder / part).read_bytes()) for part in ("model", "state")
            )
        one_round(silo, script)
        (folder / "model").write_bytes(silo_state.to_bytes(silo.model))
        (folder / "state").write_bytes(silo_state.to_bytes(kept_arrays(silo.settings["state"])))


if __name__ == "__main__":
    os.environ.setdefault("KERAS_BACKEND", "jax")
    for framework in FRAMEWORKS:
        importlib.import_module(framework)
    gc.freeze()  # or each fork would copy the pages of all these objects when it collects garbage
    for round_ in range(1, int(sys.argv[1]) + 1):
        process = multiprocessing.get_context("fork").Process(target=train_round, args=(round_,), daemon=True)
        process.start()
        process.join()
        if process.exitcode:
            sys.exit(1)
