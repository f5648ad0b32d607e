"""A JAX loop whose rounds are three steps, and whose last round is shorter."""

import sys

import jax
import numpy as np

from umbel import script

rows = np.load(f"{sys.argv[1]}/rows.npy").astype("float32")
model = {"layer": {"w": jax.numpy.zeros(3), "b": jax.numpy.zeros(())}}
state = {"velocity": jax.tree.map(np.zeros_like, model), "key": jax.random.PRNGKey(0)}


def loss(model, noise):
    return (((rows[:, :3] + noise) @ model["layer"]["w"] + model["layer"]["b"] - rows[:, 3]) ** 2).mean()


for _ in script.rounds(range(8), model, examples=len(rows), keep=[state], every=3):
    state["key"], key = jax.random.split(state["key"])
    gradient = jax.grad(loss)(model, 0.1 * jax.random.normal(key, (len(rows), 3)))
    state["velocity"] = jax.tree.map(lambda v, g: 0.9 * v + g, state["velocity"], gradient)
    model.update(jax.tree.map(lambda w, v: w - 0.1 * v, model, state["velocity"]))
np.savez("result.npz", **{f"layer.{name}": array for name, array in model["layer"].items()})
