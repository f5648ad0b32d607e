"""Saves a model of transformers, and its tokenizer or processor, with `save_pretrained`."""

from collections.abc import Iterable
from functools import reduce
from pathlib import Path
from typing import Any

import torch
import transformers

from umbel.export.formats.reloading import LoadingCall, LoadsOtherModel, check_equal
from umbel.export.formats.state_dict import save_state_dict_instead
from umbel.export.messages import SavedModel

NO_PROCESSOR = "# This folder has no tokenizer or processor. Prepare the inputs as the job's code does."


def save_pretrained(model: Any, processor: Any, folder: Path) -> SavedModel:
    model.save_pretrained(folder)
    # The config has one type for all weights, and loading would round those that are wider.
    dtype = name_widest_dtype(model.parameters())
    call = LoadingCall(type(model), {} if getattr(torch, dtype) == model.dtype else {"dtype": dtype})
    try:
        check_equal(model, call.load(folder))
        saved = SavedModel("a model of transformers", call.format_lines("model"), ["transformers", "torch"])
    except LoadsOtherModel as difference:
        # The code has changed the architecture.
        saved = save_state_dict_instead(model, folder, f"from_pretrained does not reproduce this model ({difference})")
    saved.loading += save_processor(processor, folder)
    return saved


def save_processor(processor: Any, folder: Path) -> list[str]:
    """Returns the lines that load it."""
    if processor is None:
        return [NO_PROCESSOR]
    processor.save_pretrained(folder)
    if isinstance(processor, transformers.PreTrainedTokenizerBase):
        return LoadingCall(transformers.AutoTokenizer, {}).format_lines("tokenizer")
    return LoadingCall(type(processor), {}).format_lines("processor")


def name_widest_dtype(tensors: Iterable[torch.Tensor]) -> str:
    """Returns the floating-point type that holds all their values, like "float32"."""
    dtypes = {tensor.dtype for tensor in tensors if tensor.is_floating_point()} or {torch.float32}
    return str(reduce(torch.promote_types, dtypes)).removeprefix("torch.")
