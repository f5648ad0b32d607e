"""Loads the trained values into a torch module, and chooses the format in which it is saved."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import torch
from torch.nn.parallel import DataParallel, DistributedDataParallel

from umbel.export.formats.checks import OTHER_CODE, check_unloaded, refuse_merge
from umbel.export.formats.state_dict import save_state_dict
from umbel.export.messages import ExportRequest, SavedModel
from umbel.frameworks.torch.loading import load_file
from umbel.sdk.model_file import ModelFile


def export_module(request: ExportRequest, module: torch.nn.Module, processor: Any) -> SavedModel:
    unloaded = load_file(module, ModelFile(request.model, mapped=True), OTHER_CODE)
    warnings = check_unloaded(request, unloaded, module.state_dict())
    saved = _save(request, _unwrap(module).eval(), processor)
    saved.warnings += warnings
    return saved


def _unwrap(module: torch.nn.Module) -> torch.nn.Module:
    """Returns the module without torch.compile and DDP around it."""
    is_parallel = isinstance(module, DataParallel | DistributedDataParallel)
    inner = dict(module.named_children()).get("module" if is_parallel else "_orig_mod")
    return module if inner is None else _unwrap(inner)


def _save(request: ExportRequest, module: torch.nn.Module, processor: Any) -> SavedModel:
    if any(hasattr(part, "peft_config") for part in module.modules()):
        from umbel.export.formats import peft

        if request.merge:
            module = peft.merge_adapters(module)
        elif peft.has_adapter_format(module):
            return peft.save_adapter(request, module, processor)
    else:
        refuse_merge(request)
    library = sys.modules.get("transformers.modeling_utils")
    if library and isinstance(module, library.PreTrainedModel):
        from umbel.export.formats.transformers import save_pretrained

        return save_pretrained(module, processor, Path(request.folder))
    saved = save_state_dict(module, Path(request.folder))
    if processor is not None:
        processor.save_pretrained(request.folder)
    return saved
