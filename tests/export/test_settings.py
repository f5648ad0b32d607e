"""A model's file has the settings that show in no tensor, and another value of one is named."""

import json
import warnings
from pathlib import Path
from typing import Any

import pytest
import torch
import transformers
from huggingface_hub import PyTorchModelHubMixin
from peft import LoraConfig, get_peft_model
from safetensors.torch import load_file, save_file

import umbel
from umbel.export.formats.torch import export_module
from umbel.export.messages import ExportRequest, SavedModel
from umbel.frameworks.common.model_settings import describe_difference, read_settings

from .exported import evaluate_without_umbel, metric_on_card, write_job

pytestmark = pytest.mark.frameworks

NETWORK = """
import torch
x = torch.eye(4)
def base():
    return torch.nn.Sequential(torch.nn.Linear(4, 4))
def loss(model):
    return ((model(x) - 1) ** 2).mean()
"""
ADAPTER = """
import pathlib, peft
from parts.network import base, loss, torch
def network():
    settings = peft.LoraConfig(r=2, lora_alpha=int(pathlib.Path("alpha.json").read_text()), target_modules=["0"])
    return peft.get_peft_model(base(), settings)
"""
CLIENT = """
import umbel
def train(model, batches):
    for _ in batches:
        loss(model).backward()
        torch.optim.SGD(model.parameters(), 0.01).step()
rows = [(torch.eye(4), torch.eye(4))]
app = umbel.torch.federate(network, train, lambda model, _: {"loss": loss(model)}, lambda ctx: (rows, rows))
"""


def adapted(**settings: Any) -> Any:
    torch.manual_seed(0)
    config = LoraConfig(**{"r": 2, "lora_alpha": 32, "target_modules": ["0"], **settings})
    return get_peft_model(torch.nn.Sequential(torch.nn.Linear(4, 4)), config)


def bert(**settings: Any) -> Any:
    size = {"vocab_size": 7, "hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1}
    return transformers.BertModel(transformers.BertConfig(**size, **settings))


class Scaled(torch.nn.Linear, PyTorchModelHubMixin):
    def __init__(self, factor: float = 1.0, device: str = "cpu", activation: Any = None) -> None:
        super().__init__(4, 4)
        self.factor = factor
        self.activation = activation or torch.nn.ReLU()

    def forward(self, x: torch.Tensor) -> Any:
        return self.factor * self.activation(super().forward(x))


def differ(one: Any, other: Any) -> str:
    return describe_difference(read_settings(one), read_settings(other))


def test_the_setting_that_differs_is_named() -> None:
    said = differ(adapted(), adapted(lora_alpha=8))
    assert said == "the setting peft_config.default.lora_alpha is 8, but was 32 in the training"
    assert "alpha_pattern is {'0': 4}, but was {}" in differ(adapted(), adapted(alpha_pattern={"0": 4}))
    inside = (torch.nn.ModuleDict({"text": model}) for model in (bert(), torch.compile(bert(hidden_act="relu"))))
    assert "text.config.hidden_act is 'relu', but was 'gelu'" in differ(*inside)
    assert "config.factor is 3.0, but was 2.0" in differ(Scaled(2.0), Scaled(3.0))
    assert "2 more differ" in differ(adapted(), adapted(lora_alpha=8, use_rslora=True, lora_dropout=0.1))


def test_a_long_setting_takes_little_room() -> None:
    one, other = (bert(id2label={number: f"{word} {number}" for number in range(1000)}) for word in ("ash", "elm"))
    assert len(read_settings(one)) < 2000
    assert "config.id2label" in differ(one, other)


def test_where_and_how_a_model_runs_is_no_setting() -> None:
    assert not differ(bert(), bert(use_cache=False, name_or_path="/models/bert").bfloat16())
    assert not differ(adapted(), adapted(inference_mode=True))
    assert not differ(Scaled(device="cuda"), Scaled())
    assert not describe_difference("", read_settings(adapted()))
    assert read_settings(torch.nn.Linear(1, 1)) == ""


@pytest.mark.filterwarnings("ignore:__array__ implementation")  # Keras' own
def test_the_layers_of_keras_have_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KERAS_BACKEND", "jax")
    import keras

    def network(activation: str) -> Any:
        return keras.Sequential([keras.Input((2,)), keras.layers.Dropout(0.1), keras.layers.Dense(1, activation)])

    assert not differ(network("relu"), network("relu"))
    assert "layers.1.activation is 'tanh', but was 'relu'" in differ(network("relu"), network("tanh"))


@pytest.mark.process
@pytest.mark.parametrize("how", [umbel.simulate, umbel.run])
def test_an_adapters_alpha_is_in_every_file(how: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    job = write_job(tmp_path / "job", ADAPTER + CLIENT)
    (job / "parts").mkdir()
    (job / "parts/network.py").write_text(NETWORK)
    Path("alpha.json").write_text("32")
    run = how(job, out="run", quiet=True)
    for file in [run.path / "model.safetensors", *run.path.glob("silos/*/state/model.safetensors")]:
        with warnings.catch_warnings(record=True, action="always") as caught:
            umbel.torch.load(adapted(lora_alpha=8), file)
        assert "lora_alpha is 8, but was 32" in str(caught[-1].message)
    for folder in (run.export("served"), run.export("merged", merge=True)):
        loss = evaluate_without_umbel(folder, "loss(model).item()", f"{NETWORK}model = base = base()")
        assert loss == pytest.approx(metric_on_card(folder, "loss"), rel=1e-5)

    Path("alpha.json").write_text("8")
    with pytest.raises(umbel.UmbelError, match="lora_alpha is 8, but was 32"):
        run.export("other")
    assert not Path("other").exists()


# ---- modules with a format of their own


def export(module: torch.nn.Module, folder: Path) -> SavedModel:
    """Exports a module, whose own weights stand in for a job's."""
    save_file(module.state_dict(), folder / "job.safetensors")
    (folder / "served").mkdir()
    request = ExportRequest("", "", "", 0, {}, [], str(folder / "job.safetensors"), {}, False, f"{folder}/served", "")
    return export_module(request, module, None)


def test_a_module_is_saved_by_its_own_method(tmp_path: Path) -> None:
    module = Scaled(2.5)
    assert export(module, tmp_path).warnings == []
    torch.testing.assert_close(Scaled.from_pretrained(tmp_path / "served")(torch.eye(4)), module(torch.eye(4)))


class Pickled(Scaled):
    def save_pretrained(self, folder: str) -> None:
        torch.save(self.state_dict(), f"{folder}/pytorch_model.bin")


class Unloadable(torch.nn.Linear):
    def save_pretrained(self, folder: str) -> None:
        Path(folder, "config.json").write_text(json.dumps({}))


@pytest.mark.parametrize(
    ("make", "reason"),
    [
        (lambda: Scaled(activation=torch.nn.Tanh()), "'activation' is a Tanh, but loads as a ReLU"),
        (Pickled, "it writes pytorch_model.bin"),
        (lambda: Unloadable(4, 4), "loading it raises TypeError"),
    ],
)
def test_a_folder_that_would_be_another_model_becomes_a_state_dict(make: Any, reason: str, tmp_path: Path) -> None:
    (warning,) = export(make(), tmp_path).warnings
    assert reason in warning
    assert [file.name for file in (tmp_path / "served").iterdir()] == ["model.safetensors"]


def test_each_entry_of_a_module_dict_has_a_file(tmp_path: Path) -> None:
    both = torch.nn.ModuleDict({"model": torch.nn.Linear(2, 2), "ema": torch.nn.Linear(2, 2), "last": torch.nn.ReLU()})
    assert "`entries/model.safetensors`, `entries/ema.safetensors`." in export(both, tmp_path).advice
    assert load_file(tmp_path / "served/model.safetensors").keys() == both.state_dict().keys()
    for name in ("model", "ema"):
        alone = torch.nn.Linear(2, 2)
        alone.load_state_dict(load_file(tmp_path / f"served/entries/{name}.safetensors"))
        torch.testing.assert_close(alone.weight, both[name].weight)
