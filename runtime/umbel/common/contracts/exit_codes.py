"""The exit codes of the commands. Schedulers, the agent and the operator decide by them whether to start a process
again; docs/reference/runs.md has the table for users."""

from typing import Final

DONE: Final = 0  # for a server, this means that the job is Complete
FAILED: Final = 1  # the job has Failed
MISCONFIGURED: Final = 2  # another start would end the same way
SCRIPT_FAILED: Final = 3  # while making the initial model: the script has its packages, but fails before its loop
SCRIPT_REFUSED: Final = 4  # only of the process that makes the initial model: the script uses Umbel wrongly
SCRIPT_LACKS_PACKAGE: Final = 5  # likewise: the script imports a package that is not installed
FAULT: Final = 70  # a bug; not Python's 1, after which a server would not be started again
UNUSABLE_DISK: Final = 74  # the disk is full, unavailable or in use; another try may succeed
STOPPED: Final = 75  # stopped by a signal or for a restart; the next start continues the work
PAUSED: Final = 76  # an idle client; its agent starts it again when the job has work for it
INTERRUPTED: Final = 130  # the user pressed Ctrl-C
CLOSED_PIPE: Final = 141  # the reader of the output has gone; a shell reports SIGPIPE so
