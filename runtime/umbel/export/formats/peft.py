"""Saves an adapter of peft so that it loads as the trained model.

peft saves what was trained. A frozen weight that the base's own files lack, such as a new pooler or the embedding of an
added token, would be random after loading. So such weights are added to the adapter's file, from which peft loads them.
"""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import peft
import torch
from safetensors.torch import load_file
from transformers import PreTrainedModel

from umbel.export.formats.adapter_base import CONFIG, locate_base
from umbel.export.formats.reloading import LoadingCall, LoadsOtherModel, check_equal, find_differing
from umbel.export.formats.state_dict import write_tensors
from umbel.export.formats.transformers import name_widest_dtype, save_processor
from umbel.export.messages import ExportError, ExportRequest, SavedModel
from umbel.frameworks.torch.loading import without_replaced
from umbel.frameworks.torch.tensors import unwrapped_state_dict

WEIGHTS = "adapter_model.safetensors"
PACKAGES = ["peft", "transformers", "torch"]
LOADERS = {
    "CAUSAL_LM": peft.AutoPeftModelForCausalLM,
    "SEQ_2_SEQ_LM": peft.AutoPeftModelForSeq2SeqLM,
    "SEQ_CLS": peft.AutoPeftModelForSequenceClassification,
    "TOKEN_CLS": peft.AutoPeftModelForTokenClassification,
    "QUESTION_ANS": peft.AutoPeftModelForQuestionAnswering,
    "FEATURE_EXTRACTION": peft.AutoPeftModelForFeatureExtraction,
}
ADVICE = (
    "Keep the arguments of this call, since an adapter's folder cannot store them. If the adapter has a head of its "
    "own, transformers may report that the base lacks it, which is harmless. For `pipeline` or a model server, ask for "
    "an export with `--merge`."
)
# Keys of a config that change no prediction, or that loading sets by itself.
NO_OPTIONS = ("architectures", "dtype", "label2id", "transformers_version", "use_cache", "vocab_size")


def has_adapter_format(module: torch.nn.Module) -> bool:
    """Whether the module can be saved in peft's adapter format.

    An adapter inside a user-defined module cannot, and is saved as a part of that module.
    """
    return isinstance(module, peft.PeftModel | PreTrainedModel) and hasattr(module, "peft_config")


def save_adapter(request: ExportRequest, model: Any, processor: Any) -> SavedModel:
    """Saves the model's active adapter, and verifies that the folder loads as the trained model.

    Args:
        model: A PeftModel, or a transformers model after `add_adapter`.

    Raises:
        ExportError: If the folder would not load as the trained model.
    """
    folder = Path(request.folder)
    base = model.get_base_model() if isinstance(model, peft.PeftModel) else model
    try:
        adapter = _save_active_adapter(model, folder)
        if not isinstance(base, PreTrainedModel):
            return _add_whole_base(model, folder)
        location = locate_base(folder / CONFIG, request.workdir, str(base.name_or_path))
        processor_lines = save_processor(processor, folder)  # peft resizes the embeddings to this tokenizer
        call = _choose_call(model, base, adapter, location)
        # Of a prompt encoder, peft saves only the output.
        ignored = {*model.peft_config, "prompt_encoder"} - {adapter}
        missing = find_differing(model, call.load(folder), ignored)
        if any(type(tensor).__module__.startswith("bitsandbytes") for tensor in missing.values()):
            raise LoadsOtherModel("its base model is quantized to other values")
        if missing:
            _add_tensors(missing, folder)
            check_equal(model, call.load(folder), ignored)
    except LoadsOtherModel as difference:
        raise ExportError(
            f"the adapter's folder would not load as the trained model: {difference}; export the whole model with "
            "--merge"
        ) from None
    unused = sorted(model.peft_config.keys() - {adapter})
    warnings = [f"the adapter {name!r} is not active, and is skipped" for name in unused]
    content = f"an adapter of peft, which needs the base model `{location}`"
    return SavedModel(content, call.format_lines("model") + processor_lines, PACKAGES, warnings, ADVICE)


def _save_active_adapter(model: Any, folder: Path) -> str:
    """Returns its name."""
    is_wrapped = isinstance(model, peft.PeftModel)
    active = model.active_adapters if is_wrapped else model.active_adapters()
    if len(active) != 1:
        raise LoadsOtherModel(f"{len(active)} adapters are active, but a folder can contain only one")
    model.save_pretrained(str(folder), **({"selected_adapters": active} if is_wrapped else {}))
    # peft puts an adapter that is not called "default" into a subfolder.
    subfolder = folder / active[0]
    if subfolder.is_dir():
        for file in list(subfolder.iterdir()):
            file.rename(folder / file.name)
        subfolder.rmdir()
    return str(active[0])


def _add_whole_base(model: Any, folder: Path) -> SavedModel:
    """Adds all weights of the base model to the adapter's file.

    A base that is not a transformers model has no name by which its weights could be found.
    """
    tensors = without_replaced(unwrapped_state_dict(model))
    adapters = model.peft_config.keys()
    _add_tensors({name: tensor for name, tensor in tensors.items() if adapters.isdisjoint(name.split("."))}, folder)
    loading = [
        "from peft import PeftModel",
        f"# `base` is a {type(model.get_base_model()).__name__}, made as in the training, but without the adapter.",
        "model = PeftModel.from_pretrained(base, folder)",
    ]
    return SavedModel("an adapter of peft, with the weights of its base", loading, PACKAGES, layers=repr(model))


def _add_tensors(tensors: Mapping[str, torch.Tensor], folder: Path) -> None:
    # In the file, names have the prefix of a PeftModel even if the model is none.
    named = {f"base_model.model.{name.removeprefix('base_model.model.')}": tensor for name, tensor in tensors.items()}
    extended = folder / f"{WEIGHTS}.new"  # the tensors of the old file are views of it
    write_tensors(load_file(folder / WEIGHTS) | named, extended)
    extended.replace(folder / WEIGHTS)


def _choose_call(model: Any, base: Any, adapter: str, location: str) -> LoadingCall:
    """Returns the call that loads the adapter with its base model.

    An adapter's folder has no place for the settings that the code has given its base, such as the labels of a new
    head. So these settings become arguments of the call.
    """
    settings = model.peft_config[adapter]
    try:
        stored = type(base.config).from_pretrained(location, revision=settings.revision)
    except OSError, ValueError:
        raise LoadsOtherModel(f"its base model {location} cannot be found without the job's code") from None
    options = _find_changed_settings(base.config.to_dict(), stored.to_dict())
    if "id2label" in options:
        options["label2id"] = base.config.label2id
    options["dtype"] = name_widest_dtype(weight for weight in base.parameters() if not weight.requires_grad)
    if getattr(base, "is_quantized", False) and not hasattr(stored, "quantization_config"):
        options |= _describe_quantization(base)
    if type(base).__module__.startswith("transformers_modules."):  # the job's code has trusted it already
        options["trust_remote_code"] = True
    if adapter != "default":
        options["adapter_name"] = adapter
    return LoadingCall(type(model) if model is base else LOADERS.get(settings.task_type, peft.AutoPeftModel), options)


def _describe_quantization(base: Any) -> dict[str, Any]:
    """Returns the arguments that quantize the base as in the training, for whose values the adapter has learned."""
    settings = base.config.quantization_config.to_dict()
    public = {key: value for key, value in settings.items() if not key.startswith("_")}
    # The weights were quantized from the type in which they were loaded. The others may have been widened since.
    return {
        "quantization_config": json.loads(json.dumps(public)),
        "dtype": str(base.config.dtype).removeprefix("torch."),
    }


def _find_changed_settings(current: Mapping[str, Any], stored: Mapping[str, Any]) -> dict[str, Any]:
    changed = {}
    for key, value in current.items():
        if key.startswith("_") or key in NO_OPTIONS or value == stored.get(key, value):
            continue
        is_inner_config = isinstance(value, dict) and "model_type" in value
        if not is_inner_config:
            changed[key] = value
        elif inner := _find_changed_settings(value, stored[key] or {}):
            changed[key] = inner
    return changed
