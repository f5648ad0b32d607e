"""Today's exports load with the code from the model cards of earlier releases.

A release's cards.yaml has the lines that its own export wrote for each model of `card_models`.
"""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
import torch
import yaml

from . import card_models
from .card_models import MODELS, export_untrained, read_weights
from .releases import HERE, RELEASES

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore:__array__ implementation")]  # Keras' own

WITH_EXPORT = RELEASES[RELEASES.index(HERE / "b9f42743") :]
CARDS = {
    (release.name, name): code
    for release in WITH_EXPORT
    for name, code in yaml.safe_load((release / "cards.yaml").read_text()).items()
}
# No file can serve both releases' cards. The default is that of 0.8.0.
NEEDS_OPTION = {("b9f42743", "other keys"), ("b9f42743", "strictly tied")}


@pytest.mark.parametrize(("release", "name"), CARDS)
def test_the_card_loads_the_trained_weights(release: str, name: str, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("KERAS_BACKEND", "jax")
    torch.manual_seed(1)
    trained = read_weights(MODELS[name]())
    export_untrained(name, trained, tmp_path / "served", state_dict=(release, name) in NEEDS_OPTION)
    untrained = {"model": MODELS[name](), "base": card_models.make_base()}
    variables = {**vars(card_models), **untrained, "folder": str(tmp_path / "served")}
    exec(CARDS[release, name], variables)
    has_only_arrays = (release, name) == ("b9f42743", "sklearn")
    np.testing.assert_equal(variables["parameters"] if has_only_arrays else read_weights(variables["model"]), trained)


@pytest.mark.parametrize("name", ["tied", "strictly tied", "other keys", "other file"])
def test_only_a_card_with_conflicting_keys_names_the_option(name: str, tmp_path: Path) -> None:
    saved = export_untrained(name, read_weights(MODELS[name]()), tmp_path / "served")
    assert ("--state-dict" in saved.advice) == (("b9f42743", name) in NEEDS_OPTION)


@pytest.mark.parametrize("name", ["transformers", "peft"])
def test_the_option_gives_any_module_the_plain_format(name: str, tmp_path: Path) -> None:
    trained = read_weights(MODELS[name]())
    export_untrained(name, trained, tmp_path / "served", state_dict=True)
    model = MODELS[name]()
    exec(CARDS["b9f42743", "plain"], {"model": model, "folder": tmp_path / "served"})
    np.testing.assert_equal(read_weights(model), trained)
