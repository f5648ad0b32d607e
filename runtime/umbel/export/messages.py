"""What an export asks of its child process, and the answer. Both travel as JSON."""

from dataclasses import dataclass, field
from typing import Any

from umbel.errors import CliError


class ExportError(CliError):
    """The error that a model cannot be exported. The text has the remedy."""


@dataclass(frozen=True)
class ExportRequest:
    """How to build the model, and where to write it. All paths are absolute.

    Attributes:
        reference: The client as ``module:object``, or the script with its arguments.
        code: The folder with the job's code.
        workdir: The folder in which that code finds its relative paths.
        config: The settings that the code gets, with the result of the job's preparation.
        model: The model's file.
        frozen: The digests of the frozen weights; None if nothing says which weights were frozen.
        folder: The empty folder that gets the files.
        answer: The file that gets the `SavedModel`, or the text of an `ExportError`.
        settings: Those with which the training has built the model, as JSON; empty if they are unknown.
        state_dict: Whether to save a torch module's plain `state_dict`, even if it has a format of its own.
    """

    reference: str
    code: str
    workdir: str
    seed: int
    config: dict[str, Any]
    local_parameters: list[str]
    model: str
    frozen: dict[str, str] | None
    merge: bool
    folder: str
    answer: str
    settings: str = ""
    state_dict: bool = False


@dataclass
class SavedModel:
    """What a format has written.

    Attributes:
        content: Completes the sentence "This folder holds …".
        loading: Lines of Python that load it, given its path as ``folder``.
        packages: The distributions that these lines need.
        advice: What else the card says about loading it.
        classes: Where the model's class is defined, and those of its parts that are the job's own.
        layers: The model as torch prints it, if the reader has to build it.
        predictor: The function that predicts after these lines, if it is known.
        imported: The job's files that were imported to build the model, by their paths in the job's folder.
    """

    content: str
    loading: list[str]
    packages: list[str]
    warnings: list[str] = field(default_factory=list)
    advice: str = ""
    classes: dict[str, str] = field(default_factory=dict)
    layers: str = ""
    predictor: str = ""
    imported: list[str] = field(default_factory=list)
