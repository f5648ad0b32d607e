"""Folds the adapters of peft into their base, and checks that the result computes the same.

A quantized base is dequantized first. peft would quantize each sum again, which rounds most of the training away.
"""

from collections import Counter
from typing import Any, NamedTuple

import peft
import torch
from peft.tuners.lora import LoraLayer
from peft.tuners.tuners_utils import BaseTunerLayer
from transformers import PreTrainedModel
from transformers.pytorch_utils import Conv1D

from umbel.export.formats.peft import has_adapter_format
from umbel.export.formats.transformers import name_widest_dtype
from umbel.export.messages import ExportError
from umbel.frameworks.torch.precision import without_tf32

PROBE_ROWS = 16
TOLERANCE = 1e-4  # how far a merge may change a layer's outputs, relative to their norm
LOW_PRECISION_TOLERANCE = 0.03  # the same for a layer that computes with 16 or 8 bits


class _Probe(NamedTuple):
    """What an adapted linear layer has made of random inputs before the merge."""

    name: str
    layer: Any
    inputs: torch.Tensor
    outputs: torch.Tensor
    tolerance: float


def merge_adapters(module: torch.nn.Module) -> torch.nn.Module:
    """Returns the module with the active adapters folded into its weights. Raises ExportError."""
    dtype = getattr(torch, name_widest_dtype(weight for weight in module.parameters() if not weight.requires_grad))
    # Under TF32, which the script may have turned on, rounding alone would exceed the tolerance.
    with torch.no_grad(), without_tf32():
        probes = [_probe(name, layer, dtype) for name, layer in module.named_modules() if _is_adapted_linear(layer)]
        for part in list(module.modules()):
            if isinstance(part, PreTrainedModel) and getattr(part, "is_quantized", False):
                _merge_dequantized(part, dtype)
        _untie_adapted_weights(module)
        merged = _merge(module)
        for probe in probes:
            _check_outputs(probe)
    return merged


def _is_adapted_linear(layer: Any) -> bool:
    is_adapted = isinstance(layer, BaseTunerLayer) and not hasattr(layer, "parameter_name")
    return is_adapted and isinstance(layer.get_base_layer(), torch.nn.Linear | Conv1D)


def _probe(name: str, layer: Any, dtype: torch.dtype) -> _Probe:
    """``dtype`` is that of the inputs if the layer's weight is quantized."""
    base = layer.get_base_layer()
    width = base.weight.shape[0] if isinstance(base, Conv1D) else base.in_features
    dtype = base.weight.dtype if type(base.weight) is torch.nn.Parameter else dtype
    generator = torch.Generator("cpu").manual_seed(0)
    inputs = torch.randn(PROBE_ROWS, width, generator=generator, device="cpu").to(base.weight.device, dtype)
    # On a CPU, bitsandbytes would repack its weight for an input that needs no gradient.
    outputs = layer(inputs.requires_grad_())
    types = (dtype, getattr(base, "compute_dtype", None) or base.weight.dtype)
    is_exact = all(each.itemsize >= 4 for each in types)
    return _Probe(name, layer, inputs, outputs.float(), TOLERANCE if is_exact else LOW_PRECISION_TOLERANCE)


def _check_outputs(probe: _Probe) -> None:
    merged = probe.layer.get_base_layer()
    outputs = merged(probe.inputs.to(merged.weight.dtype)).float()
    error = float((outputs - probe.outputs).norm() / probe.outputs.norm().clamp(min=1e-30))
    if not error <= probe.tolerance:
        raise ExportError(
            f"--merge: the outputs of {probe.name!r} would differ from the adapter's by {error:.2%}; remove the "
            "option, to export the adapter"
        )


def _merge_dequantized(model: Any, dtype: torch.dtype) -> None:
    """Dequantizes the model, and replaces the adapted layers that were quantized with plain ones."""
    adapted = {name: layer for name, layer in model.named_modules() if isinstance(layer, BaseTunerLayer)}
    before = {name: layer.get_base_layer() for name, layer in adapted.items()}
    try:
        model.dequantize(dtype)
    except NotImplementedError:
        raise ExportError("--merge: transformers cannot dequantize this base model; remove the option") from None
    for name, layer in adapted.items():
        base = layer.get_base_layer()
        if base is before[name]:
            continue
        # The layer's own `merge` expects a quantized weight.
        for adapter in layer.active_adapters:
            if isinstance(layer, LoraLayer) and adapter in layer.lora_A:
                base.weight += layer.get_delta_weight(adapter)
        model.set_submodule(name, base)


def _merge(module: Any) -> torch.nn.Module:
    merged: torch.nn.Module = module
    if isinstance(module, peft.PeftModel) and module.active_peft_config.is_prompt_learning:
        raise ExportError("--merge: a learned prompt cannot be merged into the weights; remove the option")
    if isinstance(module, peft.PeftModel | peft.PeftMixedModel):
        merged = module.merge_and_unload()
    # peft has no such call for layers that `add_adapter` has put into a model, so they are merged one by one.
    elif hasattr(module, "unload_and_optionally_merge_module"):
        merged = module.unload_and_optionally_merge_module(merge=True, safe_merge=False, adapter_names=None)
    elif isinstance(module, BaseTunerLayer):
        module.merge()
        merged = module.get_base_layer()
    else:
        for name, child in list(module.named_children()):
            module.add_module(name, _merge(child))
        if has_adapter_format(module):
            module.delete_adapter(list(module.peft_config))
    return merged


def _untie_adapted_weights(module: torch.nn.Module) -> None:
    """Gives each adapted layer its own copy of the weights that it shares with other layers.

    An adapter changes one layer, but merging it would also change every layer that is tied to that layer.
    """
    uses = Counter(weight for layer in module.modules() for weight in layer.parameters(recurse=False))
    for layer in module.modules():
        if isinstance(layer, BaseTunerLayer):
            adapted = layer.get_base_layer()
            for name, weight in list(adapted.named_parameters(recurse=False)):
                if uses[weight] > 1:
                    setattr(adapted, name, torch.nn.Parameter(weight.detach().clone(), requires_grad=False))
