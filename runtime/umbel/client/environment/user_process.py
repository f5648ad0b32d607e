"""Prepares a process for the user's code, be it a client, a script, a rank or a program.

Every such process loads that code inside `prepared`. A safeguard belongs here, so that none of them can lack it.
"""

import contextlib
import multiprocessing
import os
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from pathlib import Path
from typing import Any

from umbel.client.environment import breakpoints, gpu_sharing, gpus, workdir
from umbel.client.reporting import notices
from umbel.common.threads import ONE_THREAD
from umbel.privacy import opacus
from umbel.sdk import seeding
from umbel.sdk.api import Unsuitable, WrongResult


class StartedBy(Enum):
    """What has started the process."""

    SILO = auto()
    SIMULATION = auto()
    SERVER = auto()


@dataclass(frozen=True)
class UserProcess:
    """A process that runs the user's code.

    Attributes:
        workdir: The arguments of `workdir.enter`. By default it stays where it was started.
        seed: For the default generators while the code loads. It is the same in all silos.
        state: The silo's state directory, if the code trains there in this very process.
        gpu_ranks: How many ranks need a GPU of their own, among those that this process sees.
        first_gpu: In a simulation, the number of the machine's GPU that it sees first.
        tell: Gets a notice, as `Notices.tell` does.
    """

    started_by: StartedBy
    workdir: tuple[str, str] = ("", "")
    seed: int = 0
    silo: str = "NAME"
    state: Path | None = None
    gpu_ranks: int = 1
    first_gpu: int = 0
    tell: Callable[[str, str, str], object] | None = None

    def notify(self, kind: str, text: str, about: str = "") -> None:
        if self.tell:
            self.tell(kind, text, about or text)

    def check_gpus(self) -> None:
        """Checks that the process has the GPUs that it needs.

        Call this after the user's code is imported, because only torch knows which GPUs work.

        Raises:
            Unsuitable: The GPUs do not work, or are too few.
        """
        if self.state is not None:
            gpus.check(self.state)
        fault = gpus.too_few(self.gpu_ranks) if self.gpu_ranks > 1 else ""
        if fault:
            raise Unsuitable(fault)


def variables(started_by: StartedBy, first_gpu: int = 0) -> dict[str, str]:
    """Returns the environment of such a process. The number of threads changes the last bits of sums. A silo chooses
    that number. Elsewhere it is one, unless the user has set another."""
    if started_by is StartedBy.SILO:
        return dict(os.environ)
    return gpu_sharing.share_gpus(ONE_THREAD | dict(os.environ), first_gpu)


@contextlib.contextmanager
def prepared(process: UserProcess) -> Iterator[None]:
    """Load the user's code in this block. All but the seeding lasts for the rest of the process's life.

    The GPUs are checked at the block's end, also after an error, of which they may be the cause. Raises Unsuitable.
    """
    os.environ.update(variables(process.started_by))
    workdir.enter(*process.workdir)
    _fork_workers_by_default()
    if process.started_by is StartedBy.SERVER:
        breakpoints.refuse()
    else:
        breakpoints.pass_over(process.silo, partial(process.notify, notices.DEBUG))
    if process.started_by is StartedBy.SILO:  # the seed is public, so noise that followed it would protect nobody
        opacus.protect(partial(process.notify, notices.PRIVACY), WrongResult)
    elif process.started_by is StartedBy.SIMULATION:
        opacus.warn_of_simulation(partial(process.notify, notices.PRIVACY))
    try:
        with seeding.while_importing(process.seed):
            yield
    finally:
        process.check_gpus()


def _fork_workers_by_default() -> None:
    """Python's default on Linux, a fork server, would run a script again for a loader's workers, outside of the job and
    without the safeguards of `prepared`. `set_start_method` would keep the user's code from choosing another method."""
    if sys.platform == "linux":
        default: Any = multiprocessing.context._default_context  # noqa: SLF001
        default._default_context = multiprocessing.get_context("fork")  # noqa: SLF001
