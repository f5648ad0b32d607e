"""Small models whose loading code is kept in each release's cards.yaml. Their names must not change."""

from pathlib import Path
from typing import Any

import numpy as np
import torch
from huggingface_hub import PyTorchModelHubMixin
from safetensors import numpy as numpy_files
from safetensors.torch import load_file, save_file

from umbel.export.formats import _export_object
from umbel.export.messages import ExportRequest, SavedModel


class Tied(torch.nn.Module, PyTorchModelHubMixin):
    """Its `save_pretrained` writes a shared weight under only one name."""

    def __init__(self) -> None:
        super().__init__()
        self.encoder = torch.nn.Linear(3, 3)
        self.decoder = torch.nn.Linear(3, 3)
        self.decoder.weight = self.encoder.weight


class StrictlyTied(Tied):
    """Its loader rejects the second name."""

    @classmethod
    def from_pretrained(cls, folder: str) -> Any:
        return super().from_pretrained(folder, strict=True)


class OtherKeys(torch.nn.Module):
    """Saves an inner module without its prefix, as a SentenceTransformer does."""

    file = "model.safetensors"

    def __init__(self) -> None:
        super().__init__()
        self.inner = torch.nn.Linear(3, 3)

    def save_pretrained(self, folder: str) -> None:
        save_file(self.inner.state_dict(), Path(folder, self.file))

    @classmethod
    def from_pretrained(cls, folder: str) -> Any:
        module = cls()
        module.inner.load_state_dict(load_file(Path(folder, cls.file)))
        return module


class OtherFile(OtherKeys):
    file = "weights.safetensors"


def make_bert() -> Any:
    import transformers

    size = {"vocab_size": 5, "hidden_size": 4, "num_hidden_layers": 0, "num_attention_heads": 1}
    return transformers.BertModel(transformers.BertConfig(**size))


def make_base() -> torch.nn.Module:
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        return torch.nn.Sequential(torch.nn.Linear(3, 3))


def make_adapter() -> Any:
    import peft

    return peft.get_peft_model(make_base(), peft.LoraConfig(r=2, target_modules=["0"], init_lora_weights=False))


def make_keras() -> Any:
    import keras

    return keras.Sequential([keras.Input((3,)), keras.layers.Dense(2, name="head")])


def make_estimator() -> Any:
    from sklearn.linear_model import SGDRegressor

    return SGDRegressor().partial_fit(torch.rand(4, 3).double().numpy(), np.arange(4.0))


# Each call gives other weights.
MODELS = {
    "plain": lambda: torch.nn.Linear(3, 2),
    "module dict": lambda: torch.nn.ModuleDict({"model": torch.nn.Linear(3, 2), "ema": torch.nn.Linear(3, 2)}),
    "tied": Tied,
    "strictly tied": StrictlyTied,
    "other keys": OtherKeys,
    "other file": OtherFile,
    "transformers": make_bert,
    "peft": make_adapter,
    "keras": make_keras,
    "sklearn": make_estimator,
}


def read_weights(model: Any) -> dict[str, np.ndarray]:
    if hasattr(model, "coef_"):
        return {"coef_": model.coef_.copy(), "intercept_": model.intercept_.copy()}
    if hasattr(model, "get_weights"):
        return dict(zip(("head.kernel", "head.bias"), model.get_weights(), strict=True))
    return {name: tensor.numpy().copy() for name, tensor in model.state_dict().items()}


def export_untrained(name: str, weights: dict[str, np.ndarray], folder: Path, **options: bool) -> SavedModel:
    """Exports a new model of this name into ``folder``, with ``weights`` as the result of its job."""
    folder.mkdir()
    file = folder.with_suffix(".safetensors")
    numpy_files.save_file(weights, file)
    job = {"reference": "", "code": "", "workdir": "", "seed": 0, "config": {}, "local_parameters": [], "frozen": None}
    request = ExportRequest(**job, model=str(file), merge=False, folder=str(folder), answer="", **options)
    return _export_object(request, MODELS[name](), None)
