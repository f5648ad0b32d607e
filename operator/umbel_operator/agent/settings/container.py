"""The section `process.container` of the site file: the engine that runs a job's image on the agent's machine."""

import re
from collections.abc import Mapping
from typing import Annotated

from pydantic import (
    AfterValidator,
    BeforeValidator,
    Field,
    ValidatorFunctionWrapHandler,
    WrapValidator,
    model_validator,
)

from umbel.manifest.errors import shown
from umbel.manifest.fields.scalars import Part, Text
from umbel_operator.agent.settings.engines import IMAGE_ID, kind_of, names_gpus
from umbel_operator.agent.settings.site_values import Folder, wrong


def _engine(text: str) -> str:
    if kind_of(text) is None or ("/" in text and not text.startswith("/")):
        raise wrong(
            f"{shown(text)} is not a supported container engine",
            "use podman, docker or apptainer, or the absolute path to one of them",
        )
    return text


def _gpu(name: object) -> str:
    if not isinstance(name, int | str) or not re.fullmatch(r"(0|[1-9]\d*)(:\d+)?|(GPU|MIG)-[0-9a-f-]+", str(name)):
        raise wrong(f"{shown(name)} is not a valid GPU", "use the GPU's index or UUID, as `nvidia-smi -L` shows them")
    return str(name)


def _id_or_file(text: object, as_file: ValidatorFunctionWrapHandler) -> object:
    if not isinstance(text, str) or text.startswith("/"):
        return as_file(text)
    if not IMAGE_ID.fullmatch(text):
        remedy = "use an absolute path, or the ID that `podman images --no-trunc` shows"
        raise wrong(f"{shown(text)} is neither a file nor an image's full ID", remedy)
    return text


class ContainerSettings(Part):
    """The settings for running the job's own image on this machine."""

    program: Annotated[str, Field(strict=True, max_length=4096), AfterValidator(_engine)] = Field(
        default="podman", description="podman, docker or apptainer, or the absolute path of one of them."
    )
    images: Mapping[str, Annotated[Folder, WrapValidator(_id_or_file)]] = Field(
        default_factory=dict,
        max_length=256,
        description="Local images by the name that jobs use: a file for Apptainer, or the full ID of an image that "
        "podman or Docker has loaded. An image that is not listed is pulled.",
    )
    gpus: tuple[Annotated[str, BeforeValidator(_gpu)], ...] = Field(
        default=(),
        max_length=64,
        description="The GPUs that jobs and trials may use, by number or by UUID. Default: all of the machine's.",
    )
    options: tuple[Text, ...] = Field(
        default=(),
        max_length=32,
        description="More options of podman run, docker run or apptainer exec. One that names GPUs replaces the job's "
        "request. `--network=host` ends the limit on connections, as for a database.",
    )

    @model_validator(mode="after")
    def _files_for_apptainer(self) -> ContainerSettings:
        is_apptainer = kind_of(self.program) == "apptainer"
        are_files = [image.startswith("/") for image in self.images.values()]
        if any(are_files) and not is_apptainer:
            remedy = f"use `{self.program} load`, and specify the image ID"
            raise wrong("lists image files, which only Apptainer can run", remedy)
        if is_apptainer and not all(are_files):
            raise wrong(
                "lists an image ID, which Apptainer does not support", "specify the absolute path of the image file"
            )
        return self

    @model_validator(mode="after")
    def _one_choice_of_gpus(self) -> ContainerSettings:
        if len(set(self.gpus)) < len(self.gpus):
            raise wrong("lists a GPU twice", "list each GPU once, since jobs never share a GPU")
        if self.gpus and names_gpus(self.options):
            raise wrong("cannot combine gpus with options that select GPUs", "remove the GPU flags from options")
        return self
