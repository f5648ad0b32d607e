"""The entry point of the command `umbel`. Ctrl-C ends it without a traceback, even while modules are imported."""

import contextlib
import importlib.util
import os
import signal
import sys

from umbel.common.contracts import exit_codes
from umbel.common.imports import without_collection

NEEDS_WSL = "umbel: Windows is not supported directly; install and run Umbel inside WSL 2 (`wsl --install`)"


def main() -> None:
    if os.getpid() == 1:
        # The kernel drops a signal to a container's first process unless it has a handler. The commands set their own
        # only after their imports, so a pod that is deleted before then would run until it is killed.
        signal.signal(signal.SIGTERM, lambda *_: os._exit(exit_codes.STOPPED))
    if importlib.util.find_spec("fcntl") is None:  # file locks, signals and process groups are those of Unix
        print(NEEDS_WSL, file=sys.stderr)
        sys.exit(exit_codes.MISCONFIGURED)
    with contextlib.ExitStack() as stack:
        try:
            with without_collection():
                if sys.argv[1:2] == ["run"] and not {"--dry-run", "--help", "-h"} & set(sys.argv):
                    from umbel.runner.forking import servers

                    stack.enter_context(servers.ahead())
                from umbel.cli.main import main as run
        except KeyboardInterrupt:
            sys.exit(exit_codes.INTERRUPTED)
        run()
