"""What packing, QLoRA and DPO need in a job. TRL is recognized by its public attributes, and is never imported."""

from typing import Any

import torch

from umbel.common.contracts import failure_codes
from umbel.frameworks.torch.reference_model import check_initial_model, refuse_moving_reference
from umbel.frameworks.torch.tensors import unwrapped_state_dict
from umbel.script.trainers.examples import count_silo_examples
from umbel.script.weights import Named
from umbel.sdk.api import WrongResult

PACKED_LENGTHS = "seq_lengths"  # a column with the lengths of the texts in each packed row


def count_rows(trainer: Any, data: Any, which: str) -> int | None:
    """Returns the number of rows in a dataset or a dict of datasets before packing, or None if that is unknown.

    Args:
        which: "examples" for training data, or "held_out".
    """
    if isinstance(data, dict):
        counts = [count_rows(trainer, part, which) for part in data.values()]
        return None if None in counts else sum(filter(None, counts))
    is_packed = getattr(trainer.args, "packing", False)
    if which == "held_out" and getattr(trainer.args, "eval_packing", None) is not None:
        is_packed = trainer.args.eval_packing
    count = count_silo_examples(data, trainer.args.world_size)
    if count is None or (is_packed and trainer.args.packing_strategy != "bfd"):  # the others cut texts into pieces
        return None
    if has_packed_rows(data):
        return sum(len(lengths) for lengths in data[PACKED_LENGTHS])
    return count


def has_packed_rows(data: Any) -> bool:
    """Whether TRL has packed the rows, in the trainer or by the script's own call of `pack_dataset`."""
    return PACKED_LENGTHS in (getattr(data, "column_names", None) or ())


def check_settings(args: Any) -> None:
    """Raises WrongResult for a setting with which the job would silently end with a wrong model."""
    refuse_moving_reference(args)
    # By default, the trainer maximizes every metric whose name does not end in "loss".
    if (args.metric_for_best_model or "").removeprefix("eval_") == "perplexity" and args.greater_is_better:
        raise WrongResult(failure_codes.PERPLEXITY_MAXIMIZED)


def prepare_quantized(model: torch.nn.Module) -> None:
    """Keeps the adapters of a quantized model in float32, as peft has made them, and its base as it was loaded."""
    if not getattr(model, "is_quantized", False):
        return
    # TRL casts the adapters to bfloat16. The job's model would get that type, which secure aggregation can average only
    # with equal weights. Mixed precision still computes in bfloat16.
    for parameter in model.parameters():
        if parameter.requires_grad and parameter.dtype == torch.bfloat16:
            parameter.data = parameter.data.float()
    # On some CPUs, the first evaluation would make bitsandbytes repack the frozen weights for a less exact kernel.
    # The training would then differ after a restart.
    for layer in model.modules():
        if hasattr(layer, "support_avx512bf16_for_cpu"):
            layer.support_avx512bf16_for_cpu = False


def check_reference(trainer: Any, initial: Named) -> None:
    """Checks that the job's initial model is the one that the script has made, or else its reference model.

    A trainer such as DPO's takes its reference from the script's model, before the job replaces the weights.

    Raises:
        WrongResult: The training would start with a policy that is not its reference.
    """
    candidates = [unwrapped_state_dict(model) for model in (trainer.model, trainer.ref_model) if model is not None]
    check_initial_model(candidates, initial)
