"""The options of a job, as arguments of `sbatch`. Options that are not listed here are refused. Pure."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from umbel_operator.agent.settings.sbatch_options import FLAGS, MINUTE, site_fault

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}\Z")
COMMENT = re.compile(r"[A-Za-z0-9 ._:/=,@+-]{0,512}\Z")


@dataclass(frozen=True, slots=True)
class JobOptions:
    """The options of one job.

    Attributes:
        name: Unique to each start of a client, so that a job can be found after its submission was interrupted.
        folder: A folder that is visible on every node.
        output: A file that is visible on every node.
        comment: Identifies the client to which the job belongs.
        term_seconds: How long before the time limit ``signal`` is sent, as precisely as the scheduler keeps time.
        memory_mib: The memory of each node.
        site: The site file's options, without their leading dashes.
    """

    name: str
    folder: Path
    output: Path
    time_seconds: int
    comment: str = ""
    term_seconds: int = 180
    signal: str = "TERM"
    tasks: int = 1
    nodes: int | None = None
    cpus_per_task: int = 1
    memory_mib: int | None = None
    gpus_per_task: int = 0
    gpu_type: str | None = None
    site: Mapping[str, str] = field(default_factory=dict)

    def arguments(self) -> list[str]:
        """Returns the arguments of `sbatch`. Raises ValueError for values that must not be passed on."""
        if not NAME.match(self.name):
            raise ValueError(f"{self.name!r} is not a valid job name; use letters, digits, '.', '_' and '-'")
        if not COMMENT.match(self.comment):
            raise ValueError(f"{self.comment!r} is not a valid job comment; use letters, digits, spaces and ._:/=,@+-")
        for name, value in self.site.items():
            fault = site_fault(name, value)
            if fault is not None:
                raise ValueError(f"{name}: {fault}")
        return list(self._arguments())

    def _arguments(self) -> Iterator[str]:
        yield f"--job-name={self.name}"
        yield f"--comment={self.comment}"
        yield f"--chdir={self.folder}"
        yield f"--output={str(self.output).replace('%', '%%')}"
        yield "--open-mode=append"
        yield "--no-requeue"
        # This exports the whole environment of sbatch, which is small. With any other value, Slurm 22.05 runs a login
        # shell of the user on the node to get the environment, and fails the node if the shell does not end in time.
        yield "--export=ALL"
        yield f"--time={-(-self.time_seconds // MINUTE)}"
        yield f"--signal={self.signal}@{self.term_seconds}"
        yield f"--ntasks={self.tasks}"
        if self.nodes is not None:
            yield f"--nodes={self.nodes}"
        yield f"--cpus-per-task={self.cpus_per_task}"
        if self.memory_mib is not None:
            yield f"--mem={self.memory_mib}M"
        if self.gpus_per_task:
            typed = f"{self.gpu_type}:" if self.gpu_type else ""
            yield f"--gpus-per-task={typed}{self.gpus_per_task}"
        for name, value in sorted(self.site.items()):
            if value:
                yield f"--{name}={value}"
            elif name in FLAGS:
                yield f"--{name}"
