"""Saves a torch module by its own `save_pretrained`, such as a SentenceTransformer or a model of the Hub's mixin."""

import inspect
import tempfile
from pathlib import Path
from typing import Any

from safetensors import safe_open

from umbel.errors import described
from umbel.export.formats.adapter_base import CONFIG, locate_base
from umbel.export.formats.reloading import LoadingCall, LoadsOtherModel, check_equal
from umbel.export.formats.state_dict import FILE, save_state_dict_instead, split_state, write_tensors
from umbel.export.messages import ExportRequest, SavedModel
from umbel.frameworks.common.model_settings import describe_difference, read_settings

PICKLES = (".bin", ".ckpt", ".joblib", ".pickle", ".pkl", ".pt", ".pth")
NO_STATE_DICT = "To load the weights with `load_state_dict` instead, export the model with `--state-dict`."


def save_in_own_format(request: ExportRequest, module: Any) -> SavedModel:
    """Falls back on the `state_dict` unless the module's own call loads the folder as the same model."""
    folder = Path(request.folder)
    call = LoadingCall(type(module), {})
    try:
        _save(module, folder)
        bases = [locate_base(config, request.workdir) for config in folder.rglob(CONFIG)]
        _check_loading(module, call, folder)
    except LoadsOtherModel as fault:
        return save_state_dict_instead(module, folder, f"save_pretrained does not reproduce this model ({fault})")
    needs = "".join(f", which needs the base model `{base}`" for base in bases[:1])
    content = f"a {type(module).__name__}, as its `save_pretrained` writes it{needs}"
    advice = "" if _complete_state_dict(module, call, folder) else NO_STATE_DICT
    loading = [*call.format_lines("model"), "model.eval()"]
    return SavedModel(content, loading, [*call.list_packages(), "torch"], advice=advice)


def _check_loading(module: Any, call: LoadingCall, folder: Path) -> None:
    """Checks that ``call`` loads the folder with the module's weights and settings.

    Raises:
        LoadsOtherModel: If the loaded model differs from the module.
    """
    reloaded = call.load(folder)
    check_equal(module, reloaded)
    difference = describe_difference(read_settings(module), read_settings(reloaded))
    if difference:
        raise LoadsOtherModel(difference)


def _complete_state_dict(module: Any, call: LoadingCall, folder: Path) -> bool:
    """Puts the whole `state_dict` into model.safetensors, from where the model cards of 0.7.0 load it.

    `save_pretrained` may omit tied weights, or write another file.

    Returns:
        False if the module's own format conflicts with that. The folder is then unchanged.
    """
    file = folder / FILE
    tensors, _ = split_state(module)
    saved_names: set[str] = set()
    if file.exists():
        with safe_open(file, "pt") as saved:
            saved_names = set(saved.keys())
    if not saved_names < tensors.keys():
        return saved_names == tensors.keys()
    with tempfile.TemporaryDirectory(dir=folder.parent) as scratch:
        original = file.rename(Path(scratch, FILE)) if file.exists() else None
        write_tensors(tensors, file)
        try:
            _check_loading(module, call, folder)
        except LoadsOtherModel:
            file.unlink()
            if original is not None:
                original.rename(file)
            return False
    return True


def _save(module: Any, folder: Path) -> None:
    """Saves the module with its `save_pretrained`.

    Raises:
        LoadsOtherModel: If saving fails or writes a pickle.
    """
    try:
        # The card of sentence-transformers would quote rows of the sample, and is replaced anyway.
        has_card = "create_model_card" in inspect.signature(module.save_pretrained).parameters
        module.save_pretrained(str(folder), **({"create_model_card": False} if has_card else {}))
    except Exception as error:  # each library has its own exceptions
        raise LoadsOtherModel(f"it raises {described(error)}") from None
    for file in folder.rglob("*"):
        if file.suffix in PICKLES:
            raise LoadsOtherModel(f"it writes {file.name}, and a pickle can run code when it is loaded")
