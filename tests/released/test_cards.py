"""Today's exports load with the code from the model cards of the previous release.

A release's cards.yaml has the lines that its own export wrote for each model of `card_models`.
"""

from pathlib import Path

import numpy as np
import pytest
import torch
import yaml
from safetensors.torch import load_file

from . import card_models
from .card_models import MODELS, export_untrained, read_weights
from .releases import PREVIOUS

pytestmark = [
    pytest.mark.frameworks,
    pytest.mark.essential,
    pytest.mark.filterwarnings("ignore:__array__ implementation"),  # Keras' own
]

CARDS = yaml.safe_load((PREVIOUS / "cards.yaml").read_text())
NEEDS_OPTION = {"other keys", "strictly tied"}  # no file can serve both their own format and `load_state_dict`


@pytest.mark.parametrize(("name", "code"), CARDS.items(), ids=CARDS)
def test_the_card_loads_the_trained_weights(name: str, code: str, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("KERAS_BACKEND", "jax")
    torch.manual_seed(1)
    trained = read_weights(MODELS[name]())
    export_untrained(name, trained, tmp_path / "served")
    untrained = {"model": MODELS[name](), "base": card_models.make_base()}
    variables = {**vars(card_models), **untrained, "folder": str(tmp_path / "served")}
    exec(code, variables)
    np.testing.assert_equal(read_weights(variables["model"]), trained)


@pytest.mark.parametrize("name", ["tied", "strictly tied", "other keys", "other file"])
def test_only_a_card_with_conflicting_keys_names_the_option(name: str, tmp_path: Path) -> None:
    saved = export_untrained(name, read_weights(MODELS[name]()), tmp_path / "served")
    assert ("--state-dict" in saved.advice) == (name in NEEDS_OPTION)


@pytest.mark.parametrize("name", ["tied", "strictly tied", "other keys", "other file", "transformers", "peft"])
def test_any_module_can_be_loaded_by_its_state_dict(name: str, tmp_path: Path) -> None:
    trained = read_weights(MODELS[name]())
    export_untrained(name, trained, tmp_path / "served", state_dict=name not in ("tied", "other file"))
    model = MODELS[name]()
    model.load_state_dict(load_file(tmp_path / "served/model.safetensors"))
    np.testing.assert_equal(read_weights(model), trained)
