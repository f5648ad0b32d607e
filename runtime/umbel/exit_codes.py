"""The exit codes of the commands. Schedulers, the agent and the operator decide by them whether to start a process
again; docs/running.md has the table for users."""

from __future__ import annotations

from typing import Final

DONE: Final = 0  # of a server: the job is Complete
FAILED: Final = 1  # the job has Failed
MISCONFIGURED: Final = 2  # another start would end the same way
FAULT: Final = 70  # of the program; not Python's 1, after which a server would not be started again
UNUSABLE_DISK: Final = 74  # it is full, away or in use; another try may succeed
STOPPED: Final = 75  # by a signal, or to start anew; the next start continues the work
INTERRUPTED: Final = 130  # a command at a terminal, by Ctrl-C
