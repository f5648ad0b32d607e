"""The fields ``metadata``, ``spec.app``, ``spec.data`` and ``spec.model``."""

import re
from collections.abc import Mapping
from typing import Annotated, Any, Literal

from pydantic import ConfigDict, Field, field_validator, model_validator
from pydantic_core import PydanticCustomError

from umbel.common.contracts.script_command import ARGUMENT, INSIDE, LONGEST_ARGUMENT, SCRIPT, ScriptCommand
from umbel.manifest.fields.config import Config
from umbel.manifest.fields.scalars import (
    GLOB,
    IMAGE,
    LABEL,
    METRIC,
    DnsLabel,
    DnsName,
    Flag,
    Part,
    Text,
    Uri,
)
from umbel.manifest.strategies import OBJECT

STOCK_APP = {"client": "umbel.analytics:app", "program": "umbel.analytics:program"}  # of spec.analysis
MAX_NAME = 40  # limits a job's name, because the names of other objects contain it
MAX_DATA_NAMES = 1000
GENERATED = 5  # the characters that Kubernetes appends to metadata.generateName


class App(Part):
    """The user's code."""

    image: Annotated[str, Field(strict=True, max_length=512, pattern=IMAGE)] | None = Field(
        default=None,
        description="Image of the server and the clients, built on Umbel's client image. Not needed for `umbel "
        "run` or spec.analysis.",
    )
    client: Annotated[str, Field(strict=True, max_length=253, pattern=OBJECT)] = Field(
        description="The umbel.Client, as module:object. With a program, it is the object that has the "
        "questions. Not needed for spec.analysis or with `script`."
    )
    script: Annotated[str, Field(strict=True, max_length=253, pattern=SCRIPT)] | None = Field(
        default=None,
        description="In place of `client`: a training script that uses `umbel.script`, as a path relative to the "
        "manifest. The job ends when the scripts do, and spec.rounds.total is a cap.",
    )
    args: tuple[Annotated[str, Field(strict=True, max_length=LONGEST_ARGUMENT, pattern=ARGUMENT)], ...] | None = Field(
        default=None,
        max_length=96,
        description="The script's arguments. `{data}` stands for the path of the silo's dataset, and `{KEY}` for "
        "the value of a key of `config`. Other braces stay. A plain integer needs no quotes.",
    )
    sample: Annotated[str, Field(strict=True, max_length=253, pattern=INSIDE)] | None = Field(
        default=None,
        description="A file or folder with a few public or blank rows, relative to the manifest. The server runs the "
        "script up to its loop with this as `{data}`, to get the initial model. Every silo can read it.",
    )
    program: Annotated[str, Field(strict=True, max_length=253, pattern=OBJECT)] | None = Field(
        default=None,
        description="A function, as module:function, that runs in place of training and asks the silos questions.",
    )
    config: Config = Field(
        default_factory=dict,
        description="Your own settings. A client gets them with every call, and a script through `args`.",
    )
    keep_files: Flag | None = Field(
        default=None,
        description="Keep the files that the code saves in its working directory, such as predictions, on each silo's "
        "state volume. They never leave the silo, whose administrator copies them with `umbel agent files`. Default: "
        "false, and a pod keeps the files of a training only once the job has ended.",
    )

    @field_validator("args", mode="before")
    @classmethod
    def _integers_as_text(cls, args: Any) -> Any:
        if not isinstance(args, list | tuple):
            return args
        return [str(word) if type(word) is int and abs(word) < 2**63 else word for word in args]

    @property
    def command(self) -> ScriptCommand | None:
        if not self.script:
            return None
        return ScriptCommand(self.script, self.args or (), self.sample or "").with_values(self.config)

    @property
    def reference(self) -> str:
        """The client as module:object, or the script with its arguments and their values."""
        return self.reference_with({})

    def reference_with(self, own: Mapping[str, Any]) -> str:
        """Returns the `reference` for a silo whose `config` is ``own``."""
        return self.command.with_values({**self.config, **own}).reference if self.command else self.client


Names = Annotated[
    tuple[Annotated[str, Field(strict=True, min_length=1, max_length=100)], ...], Field(max_length=MAX_DATA_NAMES)
]


class Data(Part):
    """The names of the model's inputs and outputs. They are stored with the model."""

    features: Names = Field(
        default=(),
        description="Names of the input columns, in the model's order. A silo whose table lacks one does not take "
        "part.",
    )
    classes: Names = Field(
        default=(),
        description="Names of the classes, which are numbered from 0 in this order. A silo may lack some. A silo that "
        "has another one does not take part.",
    )


class Initial(Part):
    """The source of the initial model, version 0."""

    from_: Literal["App", "Checkpoint"] = Field(
        default="App",
        alias="from",
        description="App: the server calls the client's `initial` once. Checkpoint: it loads the file at `uri`.",
    )
    uri: Uri | None = Field(
        default=None,
        min_length=1,
        description="A safetensors file, an index of shards, or a Hugging Face model's folder, "
        "as a path relative to the manifest or any fsspec URI. Only for Checkpoint.",
    )


class Output(Part):
    """The destination of the final model."""

    uri: Uri = Field(
        default="",
        description="Any fsspec URI of a file, or of a folder for model.safetensors if it ends with a slash. If it is "
        "empty, the final model is on the model volume only.",
    )


class Keep(Part):
    """The choice of a best model that is kept beside the last one."""

    metric: Annotated[str, Field(strict=True, max_length=63, pattern=METRIC)] = Field(
        description="The metric that decides which model is best: `loss`, or a metric of spec.metrics that sets "
        "`better`."
    )


class Model(Part):
    """The initial model, the parameters that stay in the silos, and the final model."""

    initial: Initial = Field(default_factory=Initial, description="Where the initial model, version 0, comes from.")
    local_parameters: tuple[Annotated[str, Field(strict=True, max_length=253, pattern=GLOB)], ...] = Field(
        default=(), max_length=64, description="Patterns of parameter names that never leave a silo, like head.*."
    )
    keep: Keep | None = Field(
        default=None, description="Also keep the best model, not only the last one. Default: only the last."
    )
    output: Output = Field(default_factory=Output, description="Where the final model is written.")
    credentials_secret: DnsName | None = Field(
        default=None,
        description="Secret in the job's namespace with the credentials for `initial`, `output` and spec.tracking.",
    )
    retain: Flag = Field(
        default=True,
        description="Keep the model volume when the job is deleted. After a failed upload it is always kept.",
    )


class Metadata(Part):
    """The fields of Kubernetes' ObjectMeta that Umbel reads. Other keys are allowed and ignored.

    `generateName` may stand in for `name`, with at most 35 characters. A cluster appends five random ones. Local
    commands use it as the name, without a final `-`.
    """

    model_config = ConfigDict(extra="allow")

    name: Annotated[str, Field(strict=True, max_length=MAX_NAME, pattern=LABEL)] = Field(
        description="Name of the job, a DNS label. It must be short, because the names of other objects are "
        "derived from it."
    )
    namespace: DnsLabel = Field(default="default", description="Namespace of the job, a DNS label.")
    labels: Mapping[str, Text] = Field(default_factory=dict, description="Labels, as in Kubernetes.")
    annotations: Mapping[str, Text] = Field(default_factory=dict, description="Annotations, as in Kubernetes.")

    @model_validator(mode="before")
    @classmethod
    def _generate_name(cls, data: Any) -> Any:
        if not isinstance(data, dict) or data.get("name") is not None:
            return data
        start = data.get("generateName")
        if start is None:
            return data
        most = MAX_NAME - GENERATED
        if not isinstance(start, str) or len(start) > most or not re.fullmatch(LABEL, start.rstrip("-")):
            remedy = f"use at most {most} lower-case letters, digits and '-', as in nightly-"
            words = {"fault": "has a generateName that is not a valid prefix for a job name", "remedy": remedy}
            raise PydanticCustomError("umbel", "{fault}; {remedy}", words)
        return {**data, "name": start.rstrip("-")}
