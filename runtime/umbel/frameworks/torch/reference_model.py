"""Checks the reference model of a trainer such as TRL's `DPOTrainer`, for scripts and for `federate` alike."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import torch

from umbel.common.contracts import failure_codes
from umbel.frameworks.torch.tensors import as_received
from umbel.sdk.api import WrongResult

RANDOM_FACTORS = {"lora_A", "lora_embedding_B"}  # of a new adapter, whose other factors are zero
HALF_ROUNDING = torch.finfo(torch.bfloat16).eps


def refuse_moving_reference(args: Any) -> None:
    if getattr(args, "sync_ref_model", False):
        raise WrongResult(failure_codes.REFERENCE_MODEL_MOVES)


def check_initial_model(candidates: Sequence[Mapping[str, torch.Tensor]], initial: Iterable[tuple[str, Any]]) -> None:
    """Checks that the job's initial model has the values of one of the models that may be the reference.

    Raises:
        WrongResult: The training would start with a policy that is not its reference.
    """
    differing = ""
    for name, array in initial:  # a script's client sends all tensors, so none may be left unread
        if candidates and RANDOM_FACTORS.isdisjoint(name.split(".")):
            candidates = [tensors for tensors in candidates if _has_values(tensors, name, array)]
            differing = name
    if not candidates:
        raise WrongResult(failure_codes.REFERENCE_MODEL_DIFFERS, differing)


def _has_values(tensors: Mapping[str, torch.Tensor], name: str, array: Any) -> bool:
    """Allows for the rounding of a file or a model in half precision."""
    own = tensors.get(name)
    if own is None:
        return False
    received = as_received(array, own).to(own.device)
    tolerance = HALF_ROUNDING if min(own.element_size(), received.element_size()) == 2 else 0
    return bool(torch.allclose(own.detach().float(), received.float(), rtol=tolerance, atol=1e-7))
