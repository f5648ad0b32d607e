"""The section `process.container` of the site file: the engine that runs a job's image on the agent's machine."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

from pydantic import AfterValidator, Field, model_validator

from umbel.manifest.errors import shown
from umbel.manifest.fields.scalars import Part, Text
from umbel_operator.agent.backends.container.command_line import kind_of
from umbel_operator.agent.settings.site_values import Folder, wrong


def _engine(text: str) -> str:
    if kind_of(text) is None or ("/" in text and not text.startswith("/")):
        raise wrong(f"{shown(text)} is not an engine", "write podman, docker or apptainer, or the absolute path of one")
    return text


class ContainerSettings(Part):
    """The settings for running the job's own image on this machine."""

    program: Annotated[str, Field(strict=True, max_length=4096), AfterValidator(_engine)] = Field(
        default="podman", description="podman, docker or apptainer, or the absolute path of one of them."
    )
    images: Mapping[str, Folder] = Field(
        default_factory=dict,
        max_length=256,
        description="For Apptainer: image files by image name. An image that is not listed is pulled.",
    )
    options: tuple[Text, ...] = Field(
        default=(),
        max_length=32,
        description="More options of podman run, docker run or apptainer exec. One that names GPUs replaces the job's "
        "request. `--network=host` ends the limit on connections, as for a database.",
    )

    @model_validator(mode="after")
    def _files_for_apptainer(self) -> ContainerSettings:
        if self.images and kind_of(self.program) != "apptainer":
            raise wrong(
                "has images, which only Apptainer runs from files", f"take it out, and use `{self.program} load`"
            )
        return self
