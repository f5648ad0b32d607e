"""Keeps a device with ``--jobs`` out of a job whose model has other tensors than the device's code expects.

Nobody configures such a device for its next job. Without this check it would fail every task, and at the end replace a
model that its application can load by one that it cannot.
"""

import logging
from collections.abc import Mapping
from pathlib import Path

from safetensors import SafetensorError, safe_open

from umbel.client import initial
from umbel.client.checked_client import AppError
from umbel.common.contracts.failure_report import MODEL
from umbel.core.task_batch import JoinedJob

log = logging.getLogger("umbel.client")

Shapes = Mapping[str, tuple[int, ...]]


def check_tensors(app: initial.MakesModel, job: JoinedJob, stored_model: Path) -> None:
    """Checks the job's tensors against those of the client's `initial`, or else against the device's stored model.

    A device that has neither accepts any tensors.

    Raises:
        AppError: The job's model has other names or shapes.
    """
    wanted = {tensor.name: tuple(tensor.shape) for tensor in job.model.tensors}
    stored = _read_shapes(stored_model)
    if stored == wanted:  # spares the call of `initial`, which may be expensive
        return
    own = _make_shapes(app, job)
    if own is not None:
        fault = _find_difference(wanted, own, "the client's `initial`")
    elif stored is not None:
        if job.local_parameters or job.model.frozen:  # the file has these tensors too
            stored = {name: shape for name, shape in stored.items() if name in wanted}
        fault = _find_difference(wanted, stored, str(stored_model))
    else:
        return
    if fault:
        raise AppError(f"the job's model has different tensors than this device: {fault}", MODEL)


def _make_shapes(app: initial.MakesModel, job: JoinedJob) -> Shapes | None:
    try:
        made = initial.make(app, job.seed, job.config, job.local_parameters, values=False)
    except Exception as error:  # `initial` is optional, and may need files that only the server has
        log.debug("the client's `initial` does not work on this device: %s", error)
        return None
    return {name: tuple(shape) for name, (_, shape) in made.specs.items() if name not in made.frozen}


def _read_shapes(path: Path) -> Shapes | None:
    try:
        with safe_open(str(path), framework="numpy") as file:
            return {name: tuple(file.get_slice(name).get_shape()) for name in file.keys()}  # noqa: SIM118
    except OSError, SafetensorError:
        return None


def _find_difference(wanted: Shapes, own: Shapes, source: str) -> str:
    for name in sorted({*wanted, *own}):
        if name not in own:
            return f"{name!r} is missing from {source}"
        if name not in wanted:
            return f"{name!r} of {source} is missing from the job"
        if wanted[name] != own[name]:
            return f"{name!r} has the shape {wanted[name]} in the job, and {own[name]} in {source}"
    return ""
