"""Loads the trained values into a torch module, and chooses the format in which it is saved."""

import sys
from pathlib import Path
from typing import Any

import torch

from umbel.export.formats.checks import OTHER_CODE, check_unloaded, refuse_merge
from umbel.export.formats.classes import locate_classes
from umbel.export.formats.own_format import save_in_own_format
from umbel.export.formats.state_dict import save_state_dict, unwrap
from umbel.export.messages import ExportRequest, SavedModel
from umbel.frameworks.torch.loading import load_file
from umbel.sdk.model_file import ModelFile


def export_module(request: ExportRequest, module: torch.nn.Module, processor: Any) -> SavedModel:
    unloaded = load_file(module, ModelFile(request.model, mapped=True), OTHER_CODE)
    warnings = check_unloaded(request, unloaded, module.state_dict())
    module = unwrap(module).eval()
    saved = _save(request, module, processor)
    # The reader loads or builds an adapter's base, and peft makes its own class.
    built = module.get_base_model() if hasattr(module, "get_base_model") else module
    saved.classes = locate_classes(request, built, built.modules())
    saved.warnings += warnings
    return saved


def _save(request: ExportRequest, module: torch.nn.Module, processor: Any) -> SavedModel:
    if any(hasattr(part, "peft_config") for part in module.modules()):
        from umbel.export.formats import merging, peft

        if request.merge:
            module = merging.merge_adapters(module)
        elif peft.has_adapter_format(module) and not request.state_dict:
            return peft.save_adapter(request, module, processor)
    else:
        refuse_merge(request)
    library = sys.modules.get("transformers.modeling_utils")
    if library and isinstance(module, library.PreTrainedModel) and not request.state_dict:
        from umbel.export.formats.transformers import save_pretrained

        return save_pretrained(module, processor, Path(request.folder))
    if hasattr(module, "save_pretrained") and not request.state_dict:
        saved = save_in_own_format(request, module)
    else:
        saved = save_state_dict(module, Path(request.folder))
    # A module with a format of its own may have saved the trainer's tokenizer with other settings.
    if processor is not None and not any(Path(request.folder).glob("*_config.json")):
        processor.save_pretrained(request.folder)
    return saved
