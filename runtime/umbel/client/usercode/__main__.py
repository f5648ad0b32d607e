"""``python -m umbel.client.usercode SILO DESCRIPTORS``: the process in which the user's code runs.

`umbel client` starts it, with a socket and shared memory. The silo's name only serves people who list the machine's
processes.
"""

import logging
import os
import socket
import sys

from umbel.common.contracts import exit_codes
from umbel.common.imports import without_collection
from umbel.common.processes import forks, lifeline, scheduler


class EnabledLogger(logging.Logger):
    """A logger that cannot be disabled.

    `logging.config` disables all existing loggers, and this one prints the tracebacks of the user's code.
    """

    disabled = property(lambda self: False, lambda self, value: None)


def show_logs() -> None:
    """Shows messages from INFO on until the user's code sets up logging. No handler is installed that could disturb
    it."""
    handler = logging.StreamHandler()
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
    logging.lastResort = handler
    logging.getLogger().setLevel(logging.INFO)
    logging.getLogger("umbel.client").__class__ = EnabledLogger


def main() -> int:
    lifeline.hold()
    forks.inherit()
    scheduler.survive_term()
    connection, *shared = (int(number) for number in sys.argv.pop().split(","))
    for descriptor in (connection, *shared):
        os.set_inheritable(descriptor, False)
    show_logs()
    with without_collection():
        from umbel.client.channel.memory import Shared
        from umbel.client.usercode.request_loop import serve

    try:
        serve(socket.socket(fileno=connection), Shared(*shared))
    except KeyboardInterrupt:  # Ctrl-C at the terminal reaches both processes
        return exit_codes.INTERRUPTED
    return 0


if __name__ == "__main__":
    sys.exit(main())
