"""Protects the user's code from the TERM that a batch scheduler means for the client.

Before a scheduler ends a job, it sends TERM to the job's process group, or to each of its processes. The user's code
should learn of that from its context, and return a partial update.
"""

import os
import signal
import threading

VARIABLES = ("SLURM_JOB_ID", "PBS_JOBID", "LSB_JOBID", "SGE_TASK_ID", "_CONDOR_SLOT")


def is_batch_job() -> bool:
    return any(name in os.environ for name in VARIABLES)


def survive_term() -> None:
    """Makes this process ignore TERM in a batch job. The client ends it in time, with KILL if necessary.

    Its children keep the default action, or `Pool.terminate` would wait for them forever. SIG_IGN would be inherited.
    """
    if not is_batch_job():
        return
    signal.signal(signal.SIGTERM, ignore)
    signal.siginterrupt(signal.SIGTERM, False)
    forking = threading.local()

    def block() -> None:
        """Holds back a TERM that reaches the child before it has the default action."""
        forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])

    def unblock() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)

    def restore_default() -> None:
        if signal.getsignal(signal.SIGTERM) is ignore:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=restore_default)


def ignore(number: int, frame: object) -> None:
    """The handler of `survive_term`."""
