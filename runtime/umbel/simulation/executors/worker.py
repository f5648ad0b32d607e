"""A process that trains virtual clients for `Workers`: ``python -m umbel.simulation.executors.worker DESCRIPTOR``.

It gets a `WorkerSetup` over the socket with this descriptor, and then work, which it answers in the same order. A
second argument names the folder for its working directory.
"""

import contextlib
import os
import signal
import sys
from multiprocessing.connection import Connection
from pathlib import Path

from umbel.client.environment import workdir
from umbel.client.environment.user_process import StartedBy, UserProcess, prepared
from umbel.common.processes import lifeline
from umbel.simulation.clients import ClientError
from umbel.simulation.executors.executor import Executor


def main(descriptor: int, process: UserProcess) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches all processes; the first one ends the others
    connection = Connection(descriptor)
    executor: Executor | None = None
    while True:
        try:
            method, given = connection.recv()
        except EOFError:
            return
        try:
            if executor is None:
                with prepared(process):
                    executor = Executor(given)
                answer = None
            else:
                answer = executor.execute(method, given)
        except ClientError as error:
            answer = error
        try:
            connection.send(answer)
        except BrokenPipeError:  # the simulation was interrupted
            return


if __name__ == "__main__":
    lifeline.hold()
    with contextlib.ExitStack() as stack:
        own_folder = ""
        for home in sys.argv[2:]:
            os.environ[workdir.SOURCE] = os.getcwd()
            own_folder = stack.enter_context(workdir.provided(Path(home), alone=True))
        main(int(sys.argv[1]), UserProcess(StartedBy.SIMULATION, (own_folder, "")))
