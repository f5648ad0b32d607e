"""Reads the settings of a model that its library would save beside the weights, and compares two sets of them.

An adapter's ``lora_alpha`` or a config's activation shows in no tensor, but makes another model of the same tensors.
So a model's file has the settings with which the model was built, as JSON. Each is named by its submodule's path and
its key, as in "encoder.config.hidden_act". This module imports no framework.
"""

import contextlib
import dataclasses
import hashlib
import json
import os
import sys
from collections.abc import Iterator, Mapping
from typing import Any

from umbel.tensors.layout import WRAPPERS

Settings = Iterator[tuple[str, Any]]

# These say where, by what and in which mode a model was made, or the library sets them by itself as it goes.
IGNORED = frozenset(
    {
        *("architectures", "auto_mapping", "base_model_name_or_path", "peft_version", "transformers_version"),
        *("device", "dtype", "torch_dtype", "revision", "runtime_config", "unpad_inputs"),
        *("inference_mode", "problem_type", "use_cache"),
    }
)
IGNORED_IN_KERAS = ("name", "seed", "trainable")
# sentence-transformers saves these attributes of a whole model.
OF_ENCODERS = ("default_prompt_name", "max_seq_length", "prompts", "truncate_dim")
LONGEST_VALUE = 200  # characters; a longer one, such as the labels of a thousand classes, is stored as a digest
DIGITS = 6  # of a float, whose last bits may depend on the machine that has computed it


def read_settings(model: Any) -> str:
    """Returns the settings of a torch module or a Keras model as JSON; "" if it has none."""
    # Keras comes first, since its models are torch modules too if that is its backend.
    if "keras" in sys.modules and isinstance(model, sys.modules["keras"].Model):
        found = _read_layers(model, "")
    else:
        found = _read_modules(model) if hasattr(model, "named_modules") else iter(())
    settings = {}
    for name, value in found:
        with contextlib.suppress(TypeError):  # the library could not save it either
            settings[name] = _shorten(_make_plain(value))
    return json.dumps(settings, sort_keys=True, separators=(",", ":")) if settings else ""


def describe_difference(trained: str, current: str) -> str:
    """Names a setting that differs between two results of `read_settings`. Returns "" if none does.

    A setting that only one of them has is not compared, since a library's next version adds and removes some.
    """
    before, now = (json.loads(text or "{}") for text in (trained, current))
    differing = [name for name in before if name in now and before[name] != now[name]]
    if not differing:
        return ""
    name, *others = differing
    more = f", and {len(others)} more {'differ' if others[1:] else 'differs'}" if others else ""
    return f"the setting {name} is {now[name]!r}, but was {before[name]!r} in the training{more}"


def _read_modules(root: Any) -> Settings:
    seen: dict[int, Any] = {}  # the layers of a model share its config
    for path, module in root.named_modules():
        prefix = WRAPPERS.sub("", f"{path}.") if path else ""
        # A class of the user's own may mean anything by these names. That must not stop a training.
        with contextlib.suppress(Exception):
            for label, config in _find_configs(module):
                if id(config) not in seen:
                    seen[id(config)] = config
                    yield from _flatten(config.to_dict() if hasattr(config, "to_dict") else config, prefix + label)


def _find_configs(module: Any) -> Iterator[tuple[str, Any]]:
    """Yields each config of one module, with the prefix of its keys."""
    for adapter, config in getattr(module, "peft_config", {}).items():
        yield f"peft_config.{adapter}.", config
    if hasattr(module, "get_config_dict"):  # a part of a SentenceTransformer, such as its pooling
        yield "", module.get_config_dict()
    if not hasattr(module, "save_pretrained"):
        return
    if hasattr(module, "default_prompt_name"):
        yield "", {name: getattr(module, name, None) for name in OF_ENCODERS}
    # PyTorchModelHubMixin has no public name for the constructor's arguments, which it saves.
    config = getattr(module, "_hub_mixin_config", None) or getattr(module, "config", None)
    if isinstance(config, Mapping) or hasattr(config, "to_dict"):
        yield "config.", config
    elif dataclasses.is_dataclass(config):
        yield "config.", vars(config)


def _flatten(config: Mapping[str, Any], prefix: str) -> Settings:
    for key, value in config.items():
        is_local_path = isinstance(value, str) and os.path.isabs(value)
        if key.startswith("_") or key in IGNORED or is_local_path:
            continue
        if isinstance(value, Mapping) and "model_type" in value:  # the config of a part, such as a vision tower
            yield from _flatten(value, f"{prefix}{key}.")
        else:
            yield prefix + key, value


def _read_layers(model: Any, prefix: str) -> Settings:
    """Yields the settings of a Keras model's layers, recursively.

    Keras' layers go by their positions, since their names depend on what else the process has built.
    """
    for position, layer in enumerate(model.layers):
        path = f"{prefix}layers.{position}."
        if hasattr(layer, "layers"):
            yield from _read_layers(layer, path)
            continue
        with contextlib.suppress(Exception):  # a layer of the user's own may have no config
            # The dicts are serialized objects, such as initializers, and hold seeds and addresses.
            plain = {key: value for key, value in layer.get_config().items() if not isinstance(value, dict)}
            yield from _flatten({key: value for key, value in plain.items() if key not in IGNORED_IN_KERAS}, path)


def _make_plain(value: Any) -> Any:
    """Returns a value of JSON that is equal in every process. Raises TypeError."""
    if isinstance(value, float):
        return float(f"{value:.{DIGITS}g}") if value == value else "nan"
    if value is None or isinstance(value, bool | int | str):
        return value
    if isinstance(value, Mapping):
        return {str(key): _make_plain(inner) for key, inner in value.items()}
    if isinstance(value, list | tuple | set):
        return [_make_plain(inner) for inner in (sorted(value) if isinstance(value, set) else value)]
    raise TypeError(type(value).__name__)


def _shorten(value: Any) -> Any:
    text = json.dumps(value, sort_keys=True)
    return value if len(text) <= LONGEST_VALUE else f"sha256:{hashlib.sha256(text.encode()).hexdigest()[:16]}"
