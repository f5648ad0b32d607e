"""The section `slurm` of the site file: how clients run as jobs of a batch scheduler."""

import re
from collections.abc import Mapping
from typing import Annotated

from pydantic import AfterValidator, Field, field_validator, model_validator

from umbel.manifest.errors import shown
from umbel.manifest.fields.scalars import DnsName, Integer, Part, Text
from umbel_operator.agent.settings.outlet import OutletSettings
from umbel_operator.agent.settings.sbatch_options import MEMORY_OPTIONS, MINUTE, site_fault
from umbel_operator.agent.settings.site_values import Folder, Variable, wrong


def _name(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9_][A-Za-z0-9_.,:+/@=-]*", text):
        raise wrong(
            f"{shown(text)} is not a valid name", "use a name without spaces, like gpu,gpu-long, abc@a100 or cuda/12.4"
        )
    return text


def _gpu_type(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9_][A-Za-z0-9_.-]*", text):
        raise wrong(f"{shown(text)} is not a valid GPU type", "specify only the type, like a100 for gpu:a100:4")
    return text


SlurmName = Annotated[str, Field(strict=True, max_length=256), AfterValidator(_name)]


class Apptainer(Part):
    """The settings for running the job's own image with Apptainer."""

    program: Folder = Field(default="/usr/bin/apptainer", description="Apptainer's program on the compute nodes.")
    images: Mapping[str, Folder] = Field(
        default_factory=dict,
        max_length=256,
        description="Image files by image name. The agent pulls any other image once, into its state directory.",
    )
    options: tuple[Text, ...] = Field(
        default=(), max_length=32, description="More options of apptainer exec, such as --nv."
    )


class SlurmSettings(Part):
    """The settings for clients that run as jobs of a batch scheduler. The site chooses all options; a job at the hub
    chooses none."""

    partition: SlurmName | None = Field(
        default=None, description="Partition, or several with commas between them. Default: the site's."
    )
    account: SlurmName | None = Field(default=None, description="Account, as sbatch takes it. Default: the user's.")
    qos: SlurmName | None = Field(
        default=None, description="Quality of service, as sbatch takes it. Default: the user's."
    )
    gpu_type: Annotated[str, Field(strict=True, max_length=64), AfterValidator(_gpu_type)] | None = Field(
        default=None, description="Type of the GPUs that clients request, as `sinfo -o %G` shows it. Default: any."
    )
    options: Mapping[str, Text] = Field(
        default_factory=dict,
        max_length=32,
        description="More options of sbatch, written without dashes, such as constraint.",
    )
    time_limit_seconds: Annotated[Integer, Field(ge=60, le=31_536_000)] = Field(
        default=86_400,
        description="Time limit of one Slurm job, rounded up to minutes. If the federated job is not over by "
        "then, another Slurm job is submitted.",
    )
    term_seconds: Annotated[Integer, Field(ge=1, le=3600)] = Field(
        default=180,
        description="How long before the time limit the client gets TERM, so that it can send its result. Less "
        "than timeLimitSeconds.",
    )
    pending_timeout_seconds: Annotated[Integer, Field(ge=60, le=31_536_000)] = Field(
        default=86_400, description="After this time in the queue, the agent reports PendingTimeout to the hub."
    )
    poll_seconds: Annotated[Integer, Field(ge=1, le=3600)] = Field(
        default=60, description="Time between two calls of squeue while nothing happens."
    )
    python: Folder | None = Field(
        default=None, description="Python of a virtual environment that every node sees. Give either this or container."
    )
    container: Apptainer | None = Field(
        default=None, description="Run the job's image with Apptainer. Give either this or python."
    )
    app_path: tuple[Folder, ...] = Field(default=(), max_length=32, description="Folders that hold the jobs' modules.")
    environment: Mapping[Variable, Text] = Field(
        default_factory=dict, max_length=64, description="Environment variables of clients."
    )
    modules: tuple[SlurmName, ...] = Field(
        default=(), max_length=32, description="Environment modules that the batch script loads, in this order."
    )
    setup: tuple[Text, ...] = Field(
        default=(), max_length=32, description="Bash commands that the batch script runs after it has loaded modules."
    )
    rank_host: DnsName | None = Field(
        default=None, description="Host name by which the ranks of a client reach rank 0. Default: its node's name."
    )
    relay: OutletSettings | None = Field(
        default=None,
        description="The outlet, for compute nodes that have no route to the jobs' servers. Default: no outlet.",
    )

    @property
    def cluster(self) -> str:
        """The cluster to which the jobs are submitted, or "" for that of the agent's node."""
        return self.options.get("clusters", "")

    @model_validator(mode="after")
    def _one_of_the_two(self) -> SlurmSettings:
        if (self.python is None) == (self.container is None):
            raise wrong("requires either python or container", "set exactly one of them")
        return self

    @model_validator(mode="after")
    def _time_to_train(self) -> SlurmSettings:
        """Checks that a client has time to train. Slurm keeps whole minutes, and sends TERM at once to a job that has
        less time left than ``termSeconds``."""
        limit = -(-self.time_limit_seconds // MINUTE) * MINUTE
        if limit <= self.term_seconds:
            raise wrong(
                f"has timeLimitSeconds {self.time_limit_seconds} and termSeconds {self.term_seconds}: "
                "each client would be told to stop as soon as it starts",
                "increase timeLimitSeconds, or decrease termSeconds",
            )
        return self

    @field_validator("options")
    @classmethod
    def _allowed(cls, options: Mapping[str, str]) -> Mapping[str, str]:
        for name, value in options.items():
            fault = site_fault(name, value)
            if fault is not None:
                raise wrong(f"{name} {fault}", "remove it, or correct it")
            if name in ("partition", "account", "qos"):
                raise wrong(f"has {name}", f"set it outside options, as slurm.{name}")
        memory_options = [name for name in MEMORY_OPTIONS if name in options]
        if len(memory_options) > 1:
            raise wrong(f"has {' and '.join(memory_options)}, which sbatch does not accept together", "keep only one")
        return options
