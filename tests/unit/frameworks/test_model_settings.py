"""A model's settings read the same in every process. tests/export/test_settings.py covers the real frameworks."""

import json
from types import SimpleNamespace

from umbel.frameworks.common.model_settings import read_settings


def test_sets_are_sorted_and_lists_are_not() -> None:
    config = {"target_modules": set("vqkohgfe"), "layers": {8, 1}, "sizes": [8, 1]}
    model = SimpleNamespace(named_modules=lambda: [("", SimpleNamespace(peft_config={"default": config}))])
    assert json.loads(read_settings(model)) == {
        "peft_config.default.target_modules": list("efghkoqv"),
        "peft_config.default.layers": [1, 8],
        "peft_config.default.sizes": [8, 1],
    }
