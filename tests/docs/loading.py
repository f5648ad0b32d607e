"""Runs a block of docs/train/load-a-model.md on a model that the client in this folder has trained, and compares.

``python loading.py NAME < block``: the block leaves the loaded model under NAME. What the client measures with the
parameters themselves has to come out of the script's own `evaluate` on the loaded one.
"""

import sys
from pathlib import Path
from typing import Any

import numpy as np

import umbel
from umbel.client.initial import make
from umbel.server.storage.tensors import write_model
from umbel.tensors.layout import Layout

sys.path.insert(0, str(Path.cwd()))


def trained(client: Any, ctx: umbel.Context) -> dict[str, Any]:
    """Train once, and write the model as a server does."""
    made = make(client.app, ctx.seed, ctx.config)
    parameters = {name: np.array(array) for name, array in made.arrays.items()}
    after = {name: np.array(array) for name, array in client.app.fit(parameters, ctx).parameters.items()}
    layout = Layout.of(made.arrays, made.buffers).with_frozen(made.frozen)
    buffer = layout.empty()
    layout.pack(after, buffer)
    write_model(Path("model.safetensors"), layout, buffer)
    return after


def main(name: str, block: str) -> None:
    import client

    ctx = umbel.Context(silo="silo-1", dataset=umbel.Dataset("digits-1-of-3"), config={"epochs": 5}, round=1)
    expected = client.app.evaluate(trained(client, ctx), ctx).metrics
    if "keras" in sys.modules:
        sys.modules["keras"].utils.clear_session()  # it numbers layers again as in a new process
    loaded: dict[str, Any] = {}
    exec(compile(block, "docs/train/load-a-model.md", "exec"), loaded)
    measured = client.evaluate(loaded[name], client.examples(ctx)[1])
    if isinstance(measured, tuple):  # (examples, metrics), as the client in plain NumPy has it
        measured = measured[1]
    assert expected["accuracy"] > 0.5, expected
    for metric, value in expected.items():
        np.testing.assert_allclose(measured[metric], value, rtol=1e-5)


if __name__ == "__main__":
    main(sys.argv[1], sys.stdin.read())
