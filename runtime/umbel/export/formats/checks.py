"""Checks that the job's code still makes the model of a file."""

from collections.abc import Iterable

import numpy as np

from umbel.export.messages import ExportError, ExportRequest
from umbel.frameworks.common.model_settings import describe_difference, read_settings
from umbel.sdk.model_file import Unloaded, has_digest
from umbel.tensors.layout import WRAPPERS

OTHER_CODE = "the job's code no longer builds this model: use the same code, files and packages as in training"
NO_ADAPTER = "--merge: the model has no peft adapter; remove the option"
UNCHECKED = (
    "the model's file has no digests of its frozen weights, so they were not checked; make sure that the base model "
    "is the same as in training, or export the hub's file"
)


def check_settings(request: ExportRequest, model: object) -> None:
    """Checks that the model has the same settings as in the training.

    Raises:
        ExportError: If the code has given the model a different setting.
    """
    difference = describe_difference(request.settings, read_settings(model))
    if difference:
        raise ExportError(f"{request.model}: {difference}; {OTHER_CODE}")


def check_unloaded(request: ExportRequest, unloaded: Iterable[Unloaded], all_names: Iterable[str]) -> list[str]:
    """Checks that the tensors which the file lacks were frozen in the training, and returns warnings.

    Raises:
        ExportError: If the file lacks any other tensor, or if a frozen tensor is gone or has changed.
    """
    # The file of an older job has the prefixes of torch's wrappers in its names.
    digests = {WRAPPERS.sub("", name): digest for name, digest in (request.frozen or {}).items()}
    removed = digests.keys() - {WRAPPERS.sub("", name) for name in all_names}
    if removed:
        raise ExportError(f"{request.model}: the model lacks the frozen {min(removed)!r}; {OTHER_CODE}")
    warnings = []
    for name, read, is_trained in unloaded:
        digest = digests.get(WRAPPERS.sub("", name))
        if digest is not None:
            if not has_digest(read(), digest):
                raise ExportError(
                    f"{request.model}: the frozen {name!r} has different values than in training; use the same base "
                    "model, code, sample and packages, and the same kind of device"
                )
        elif not np.isfinite(read()).all():  # such as a mask, which is in no job's model
            continue
        elif request.frozen is None and not is_trained:
            warnings = [UNCHECKED]
        else:
            raise ExportError(f"{request.model}: has no {name!r}; {OTHER_CODE}")
    return warnings


def refuse_merge(request: ExportRequest) -> None:
    if request.merge:
        raise ExportError(NO_ADAPTER)


def refuse_torch_options(request: ExportRequest) -> None:
    """Checks that the request has no option that only a torch module supports.

    Raises:
        ExportError: If it has such an option.
    """
    refuse_merge(request)
    if request.state_dict:
        raise ExportError("--state-dict: the model is not a torch module; remove the option")
