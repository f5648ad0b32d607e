"""``python -m frameworks.new_processes ROUND``: trains each script of test_contract.py for one round.

Only files in the current folder reach the next round's process: for each script its model, its committed state and its
``ctx.state_dir``.
"""

import logging
import sys
import warnings
from pathlib import Path

from umbel.core import silo_state
from umbel.core.working_copy import kept_arrays

from .contract_scripts import IN_NEW_PROCESSES, SCRIPTS, one_round
from .silo import Silo
from .torch_scripts import ROUNDS


def train_round(number: int) -> None:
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
    train_round(int(sys.argv[1]))
