"""Adds 1 to its weight in each of eight epochs. It also plays the administrator of the run in its second argument, who
copies the server's state in the third epoch, and puts that copy back in the seventh."""

import json
import os
import shutil
import signal
import sys
from pathlib import Path

import numpy as np

from umbel import script

backup, server = Path(sys.argv[1], "backup"), Path(sys.argv[2], "server")
model = {"w": np.zeros(1)}
for epoch in script.rounds(range(8), model, examples=10):
    model["w"] += 1
    if epoch == 2 or (epoch == 6 and backup.exists()):
        pid = json.loads((server / "endpoints.json").read_text())["pid"]
        os.kill(pid, signal.SIGSTOP)
        if epoch == 2:
            shutil.copytree(server / "state", backup)
        else:
            shutil.rmtree(server / "state")
            backup.rename(server / "state")
        os.kill(pid, signal.SIGCONT if epoch == 2 else signal.SIGKILL)
