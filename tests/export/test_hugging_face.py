"""The folders of transformers and peft give the trained model's outputs. Random values stand in for a training."""

import json
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import torch
import transformers
from peft import LoraConfig, PromptEncoderConfig, get_peft_model
from safetensors.torch import save_file

import umbel
from umbel.export.formats.torch import export_module
from umbel.export.messages import ExportError, ExportRequest
from umbel.frameworks.torch.tensors import as_sent
from umbel.tensors.frozen import digest

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore::UserWarning:peft")]

WORDS = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "a", "b"]
INPUTS = torch.tensor([[5, 6, 1, 0], [6, 5, 5, 6]])
Factory = Callable[[], Any]


@pytest.fixture(autouse=True)
def bases(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A BERT without a pooler, and a decoder with tied embeddings that is stored in bfloat16."""
    monkeypatch.chdir(tmp_path)
    torch.manual_seed(1)
    size = {"vocab_size": 7, "hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1}
    transformers.BertForMaskedLM(transformers.BertConfig(**size)).save_pretrained("bert")
    config = transformers.LlamaConfig(**size, tie_word_embeddings=True)
    transformers.LlamaForCausalLM(config).bfloat16().save_pretrained("llama")


def classifier(base: str = "bert", **options: Any) -> Any:
    options = {"num_labels": 3, "dtype": "float32", **options}
    return transformers.AutoModelForSequenceClassification.from_pretrained(base, **options)


def decoder(tokens: int = 7) -> Any:
    model = transformers.AutoModelForCausalLM.from_pretrained("llama", dtype="float32")
    model.resize_token_embeddings(tokens, mean_resizing=False)
    return model


def lora(model: Any, task: str | None, name: str = "default", **settings: Any) -> Any:
    return get_peft_model(model, LoraConfig(task_type=task, r=2, lora_alpha=32, **settings), name)


def injected() -> Any:
    model = classifier()
    model.add_adapter(LoraConfig(r=2, lora_alpha=32, modules_to_save=["classifier"]))
    return model


def with_own_head() -> Any:
    model = classifier()
    model.classifier = torch.nn.Sequential(torch.nn.Tanh(), torch.nn.Linear(8, 3))
    return model


def train(factory: Factory) -> tuple[Any, dict[str, str]]:
    """Writes model.safetensors as a job would. Returns the model, and the digests of its frozen weights."""
    torch.manual_seed(0)
    model = factory().eval()
    trained = {
        name: weight.detach().normal_(0, 0.2) for name, weight in model.named_parameters() if weight.requires_grad
    }
    weights = model.named_parameters(remove_duplicate=False)
    frozen = {name: digest(as_sent(weight)) for name, weight in weights if not weight.requires_grad}
    save_file(trained, "model.safetensors", {"frozen": json.dumps(frozen)})
    return model, frozen


def check_export(factory: Factory, *, merge: bool = False, tokens: int = 7, **variables: Any) -> list[str]:
    """Exports the model, and compares what the card's lines load. Returns the export's warnings."""
    trained, frozen = train(factory)
    folder = Path("merged" if merge else "served").absolute()
    folder.mkdir()
    request = ExportRequest("", "", str(Path.cwd()), 0, {}, [], "model.safetensors", frozen, merge, str(folder), "")
    tokenizer = transformers.BertTokenizer({word: number for number, word in enumerate([*WORDS, "c"][:tokens])})
    torch.manual_seed(0)
    untrained = factory()
    torch.manual_seed(0)  # as a Trainer does
    saved = export_module(request, untrained, tokenizer)
    torch.manual_seed(2)
    variables["folder"] = str(folder)
    exec("\n".join(saved.loading), variables)
    torch.testing.assert_close(variables["model"](INPUTS)[0], trained(INPUTS)[0])
    assert {file.suffix for file in folder.iterdir()} <= {".json", ".safetensors", ".md", ".txt"}
    if "base model" in saved.content:
        assert "For `pipeline` or a model server" in saved.advice
    return saved.warnings


ADAPTED: dict[str, Factory] = {
    "new head and pooler": lambda: lora(classifier(), "SEQ_CLS"),
    "adapted new pooler": lambda: lora(classifier(), "SEQ_CLS", target_modules=["dense"]),
    "frozen new head": lambda: lora(classifier(), None),
    "padding token": lambda: lora(classifier("llama", pad_token_id=0), "SEQ_CLS"),
    "named": lambda: lora(decoder(), "CAUSAL_LM", "mine"),
    "tied embeddings": lambda: lora(decoder(), "CAUSAL_LM", target_modules=["embed_tokens"]),
    "copied output layer": lambda: lora(decoder(), "CAUSAL_LM", modules_to_save=["lm_head"]),
    "trainable tokens": lambda: lora(decoder(), "CAUSAL_LM", trainable_token_indices=[5]),
    "changed base": lambda: lora(decoder(), "CAUSAL_LM", init_lora_weights="pissa"),
    "add_adapter": injected,
}


@pytest.mark.parametrize("merge", [False, True])
@pytest.mark.parametrize("name", ADAPTED)
def test_an_adapter_loads_as_the_trained_model(name: str, merge: bool) -> None:
    assert check_export(ADAPTED[name], merge=merge) == []
    assert Path("merged/model.safetensors" if merge else "served/adapter_config.json").exists()


def test_transformers_loads_a_new_pooler_too() -> None:
    check_export(ADAPTED["new head and pooler"])
    loaded = classifier("served")
    trained, _ = train(ADAPTED["new head and pooler"])
    torch.testing.assert_close(loaded(INPUTS).logits, trained(INPUTS).logits)


def test_an_added_token_is_in_the_adapter() -> None:
    check_export(lambda: lora(decoder(8), "CAUSAL_LM"), tokens=8)


def test_an_adapter_that_would_not_load_needs_merging() -> None:
    def padded() -> Any:
        return lora(decoder(16), "CAUSAL_LM")

    with pytest.raises(ExportError, match="with --merge"):
        check_export(padded)
    check_export(padded, merge=True)


def test_a_prompt_is_saved_and_cannot_be_merged() -> None:
    def prompted() -> Any:
        return get_peft_model(decoder(), PromptEncoderConfig(task_type="CAUSAL_LM", num_virtual_tokens=2))

    check_export(prompted)
    with pytest.raises(ExportError, match="remove the option"):
        check_export(prompted, merge=True)


def test_a_base_of_plain_torch_is_saved_with_its_adapter() -> None:
    def network() -> Any:
        return torch.nn.Sequential(torch.nn.Embedding(7, 4), torch.nn.Linear(4, 4))

    check_export(lambda: lora(network(), None, target_modules=["1"]), base=network())
    check_export(lambda: lora(network(), None, target_modules=["1"]), merge=True, model=network())


def test_a_changed_architecture_is_no_folder_for_from_pretrained() -> None:
    (warning,) = check_export(with_own_head, model=with_own_head())
    assert "'classifier' is a Sequential" in warning
    assert not Path("served/config.json").exists()


@pytest.mark.parametrize(
    ("base", "dtype", "count"), [("llama", "float32", 0), ("llama", "bfloat16", 0), ("bert", "float32", 1)]
)
def test_loading_warns_only_of_frozen_weights_that_change_the_model(base: str, dtype: str, count: int) -> None:
    """Each has another random original of its head, which peft does not use. BERT also has another pooler."""
    train(lambda: lora(classifier(base), "SEQ_CLS"))
    model = lora(classifier(base, dtype=dtype), "SEQ_CLS")
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        umbel.torch.load(model, "model.safetensors")
    assert ["pooler" in str(warning.message) for warning in caught] == [True] * count
