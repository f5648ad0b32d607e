"""The adapter for JAX: parameters are a pytree, and the user's functions take one and return one."""

import os
from collections.abc import Mapping
from typing import Any

import jax
import numpy as np

from umbel.frameworks.common.adapter import Adapter, Evaluate, Steps, Train, refuse_proximal
from umbel.frameworks.common.arguments import takes_positional
from umbel.frameworks.common.examples import Count, ExamplesOf, Loader
from umbel.frameworks.common.returned import split_model_and_metrics
from umbel.frameworks.inferred.optax_states import OptaxStates
from umbel.sdk.adapter_state import adapter_state
from umbel.sdk.api import Buffer, Client, ReturnError, Update
from umbel.sdk.context import Context, seed_call, seed_of
from umbel.sdk.model_file import ModelFile, Unloaded
from umbel.sdk.seeding import sequence

BUFFER_COLLECTIONS = {"batch_stats", "opt_state"}  # in Flax
ARRAYS = (jax.Array, np.ndarray, np.generic)


def federate(
    initial: Any,
    train: Train,
    evaluate: Evaluate,
    examples: ExamplesOf,
    *,
    steps: Steps = None,
    num_examples: Count = None,
    stops_early: bool | None = None,
) -> Client:
    """Makes a client from the functions of a JAX training script.

    Tensors are named by their path in the tree of parameters, such as ``dense.0.w``.

    Args:
        initial: ``initial(key)`` makes the parameters, any pytree of arrays, from a random key. It may also be such a
            pytree, for example a pretrained one.
        train: ``train(parameters, batches)`` trains for one epoch. It is called ``config.epochs`` times a round (by
            default once), and its batches end early when the round is about to close. It returns the new parameters, or
            ``(parameters, loss or metrics)``. It may also change them in place, as with modules of Flax NNX.
        evaluate: ``evaluate(parameters, batches)`` returns metrics by name, as means over the examples.
        examples: ``examples(ctx)`` returns this silo's ``(training batches, held-out batches)``. The second may be
            None.
        steps: The number of batches in a round, or a function of ``ctx`` that returns it. With it, ``train`` is called
            once a round instead of once an epoch.
        num_examples: ``num_examples(batches)`` counts the examples in the training data or in the held-out data. The
            first count is the silo's weight in the average. By default, Umbel infers it.
        stops_early: Whether the training can end before its planned steps, as with ``break`` or early stopping. If it
            cannot, an update that the deadline has cut short can be scaled up. By default, Umbel infers it.

    Example:
        ```python
        # jax_client.py
        import jax
        import umbel

        def initial(key):
            return {"slope": jax.random.normal(key, (1,))}

        def examples(ctx):
            batches = [(x, 2 * x) for x in ctx.generator.normal(size=(8, 8))]
            return batches, batches

        def loss(parameters, x, y):
            return ((parameters["slope"] * x - y) ** 2).mean()

        def train(parameters, batches):
            for x, y in batches:
                parameters = jax.tree.map(lambda p, g: p - 0.1 * g, parameters, jax.grad(loss)(parameters, x, y))
            return parameters

        def evaluate(parameters, batches):
            return {"loss": sum(loss(parameters, x, y) for x, y in batches) / len(batches)}

        app = umbel.jax.federate(initial, train, evaluate, examples)
        ```

        >>> run = umbel.simulate(umbel.Job("jax_client:app", rounds=5), quiet=True)
        >>> round(run.model["slope"].item(), 1)
        2.0
    """
    client = JaxAdapter(initial, train, evaluate, examples, steps)
    return client.declare(num_examples, stops_early)


def load(initial: Any, path: str | os.PathLike[str]) -> Any:
    """Returns the model of a job as a pytree of parameters.

    It warns if the file lacks parameters, such as private ones. These keep their initial values.

    Args:
        initial: The function or the pytree that the job gave to `federate`.
        path: The ``model.safetensors`` that a job has written.

    Raises:
        UmbelError: A tensor in the file does not fit the pytree.

    Example:
        With the ``jax_client.py`` of `umbel.jax.federate`:

        >>> from jax_client import initial
        >>> run = umbel.simulate(umbel.Job("jax_client:app", rounds=5), quiet=True)
        >>> parameters = umbel.jax.load(initial, run.path / "model.safetensors")
        >>> round(parameters["slope"].item(), 1)
        2.0
    """
    file = ModelFile(path)
    tree = _unwrap_buffers(_build_tree(initial, seed=0))
    expected = _extract_parameters(tree)
    file.check({name: array.shape for name, array in expected.items()}, "pass the job's own `initial`")
    file.warn_of(
        Unloaded(name, array.copy, is_trained=True) for name, array in expected.items() if name not in file.arrays
    )
    leaves = []
    for name, leaf in _leaves_by_name(tree).items():
        leaves.append(jax.numpy.array(file.arrays[name]) if name in file.arrays else leaf)
    return jax.tree_util.tree_unflatten(jax.tree_util.tree_structure(tree), leaves)


class JaxAdapter(Adapter):
    """The client that `umbel.jax.federate` makes."""

    how_buffers = "inferred from the names batch_stats, opt_state and BatchStat; declare others by umbel.buffer(array)"

    def __init__(
        self,
        initial: Any,
        train: Train,
        evaluate: Evaluate,
        examples: ExamplesOf,
        steps: Steps = None,
    ) -> None:
        super().__init__(train, evaluate, examples, steps)
        self._initial = initial
        self._optimizers = OptaxStates(train)
        self._template: tuple[dict[str, Any], Any] | None = None

    def initial(self, ctx: Context) -> dict[str, Any]:
        tree = _build_tree(self._initial, ctx.seed)
        arrays = _extract_parameters(_unwrap_buffers(tree))
        buffers = _find_buffer_names(tree)
        return {name: Buffer(array) if name in buffers else array for name, array in arrays.items()}

    def check_job(self, job: Context) -> None:
        refuse_proximal(job)

    def _fit(self, parameters: dict[str, Any], ctx: Context) -> Update:
        refuse_proximal(ctx)
        self._get_template(ctx)  # `initial` may make the optimizer's state
        with self._optimizers.training(self._state, ctx):
            return self._train_epochs(parameters, ctx)

    def _train_epochs(self, parameters: dict[str, Any], ctx: Context) -> Update:
        tree, structure = self._to_pytree(parameters, ctx)
        metrics: dict[str, float] = {}
        names = _leaves_by_name(tree).keys()
        for epoch in self._epochs(ctx):
            before = _leaves_by_name(tree)
            returned = self._train(tree, epoch, ctx)
            trained, metrics = split_model_and_metrics(returned, lambda value: _leaves_by_name(value).keys() == names)
            leaves = _leaves_by_name(tree if trained is None else trained)
            # JAX arrays are immutable, so a training in place, as with Flax NNX, must have replaced some leaf.
            if trained is None and all(leaves.get(name) is leaf for name, leaf in before.items()):
                kind = type(returned).__name__
                raise ReturnError(
                    f"`train` returned {kind}; return the new parameters, in a tree with the same structure as its "
                    "input"
                )
            # The next epoch gets the original containers, also if `train` has returned a FrozenDict for a dict.
            tree = jax.tree_util.tree_unflatten(structure, [leaves[name] for name in names])
        arrays = {name: np.asarray(leaf) for name, leaf in _leaves_by_name(tree).items() if name in parameters}
        return Update(arrays, metrics)

    def _measure(self, parameters: Mapping[str, Any], batches: Loader, ctx: Context) -> Mapping[str, float]:
        tree, _ = self._to_pytree(parameters, ctx)
        with adapter_state(ctx) as state, self._optimizers.evaluating(state):
            return self._evaluate(tree, batches, ctx)

    def _to_pytree(self, parameters: Mapping[str, Any], ctx: Context) -> tuple[Any, Any]:
        """Returns (parameters as the user's tree, its structure). Other leaves keep their initial values.

        The arrays are copied, because JAX may use the memory of a NumPy array, which holds another model in the next
        call.
        """
        initial_leaves, structure = self._get_template(ctx)
        leaves = [
            jax.numpy.array(parameters[name], copy=True) if name in parameters else _reseed_if_key(leaf, ctx)
            for name, leaf in initial_leaves.items()
        ]
        return jax.tree_util.tree_unflatten(structure, leaves), structure

    def _get_template(self, ctx: Context) -> tuple[dict[str, Any], Any]:
        """Returns (initial leaves by name, the tree's structure). ``initial`` is called, not only traced, because it
        may use NumPy."""
        if self._template is None:
            tree = _unwrap_buffers(_build_tree(self._initial, ctx.seed))
            seed_call(ctx)  # `initial` may have used numpy's generator
            self._template = _leaves_by_name(tree), jax.tree_util.tree_structure(tree)
        return self._template


def _build_tree(initial: Any, seed: int) -> Any:
    """Returns the initial parameters. The user gives them, or a function that makes them and may need no key."""
    # A module of Equinox or Flax NNX is callable too, but it is a tree, whereas a function is a leaf.
    if not callable(initial) or not jax.tree_util.all_leaves([initial]):
        return initial
    return initial(jax.random.key(seed)) if takes_positional(initial) else initial()


def _extract_parameters(tree: Any) -> dict[str, Any]:
    """Returns the leaves that are sent, by name."""
    leaves = jax.tree_util.tree_leaves_with_path(tree)
    is_module = not all(_is_number(leaf) for _, leaf in leaves)
    return {_join_path(path): np.asarray(leaf) for path, leaf in leaves if _is_parameter(path, leaf, is_module)}


def _unwrap_buffers(tree: Any) -> Any:
    """Returns the tree without the marks of `umbel.buffer`."""
    return jax.tree_util.tree_map(lambda leaf: leaf.array if isinstance(leaf, Buffer) else leaf, tree)


def _find_buffer_names(tree: Any) -> set[str]:
    """Returns the names of leaves that are not trained: what `umbel.buffer` marks, the state of an optimizer, and the
    statistics of BatchNorm in Flax."""

    def is_buffer(node: Any) -> bool:
        return isinstance(node, Buffer) or type(node).__name__ == "BatchStat"

    names = set()
    for path, node in jax.tree_util.tree_leaves_with_path(tree, is_leaf=is_buffer):
        if is_buffer(node) or not BUFFER_COLLECTIONS.isdisjoint(_join_path(path).split(".")):
            # The walk has stopped at the buffer, which may hold a whole subtree.
            subtree = node.array if isinstance(node, Buffer) else node
            names |= {_join_path((*path, *subpath)) for subpath, _ in jax.tree_util.tree_leaves_with_path(subtree)}
    return names


def _is_number(leaf: Any) -> bool:
    return isinstance(leaf, (*ARRAYS, int, float, complex)) and not isinstance(leaf, bool)


def _is_parameter(path: tuple[Any, ...], leaf: Any, is_module: bool) -> bool:
    """Returns whether a pytree leaf is sent as part of the model.

    Args:
        is_module: Whether the tree also holds functions and flags, as Equinox modules do. If so, plain numbers among
            its attributes are settings, such as a dropout rate.
    """
    is_setting = is_module and bool(path) and isinstance(path[-1], jax.tree_util.GetAttrKey)
    return not _is_prng_key(leaf) and (isinstance(leaf, ARRAYS) or (_is_number(leaf) and not is_setting))


def _is_prng_key(leaf: Any) -> bool:
    """Whether these are random keys, which have no mean. Modules of Flax NNX keep them for dropout."""
    return isinstance(leaf, jax.Array) and jax.numpy.issubdtype(leaf.dtype, jax.dtypes.prng_key)


def _reseed_if_key(leaf: Any, ctx: Context) -> Any:
    """Returns other random keys in each round and silo. Other leaves stay as they are."""
    if not _is_prng_key(leaf):
        return leaf
    seed = sequence(seed_of(ctx), ctx.round, ctx.silo).generate_state(1)[0]
    return jax.random.split(jax.random.key(seed, impl=jax.random.key_impl(leaf)), leaf.shape)


def _leaves_by_name(tree: Any) -> dict[str, Any]:
    return {_join_path(path): leaf for path, leaf in jax.tree_util.tree_leaves_with_path(tree)}


def _join_path(path: tuple[Any, ...]) -> str:
    """Names the leaf ``tree["dense"][0].w`` "dense.0.w". A tree that is a single array is named "parameters"."""
    # An entry of a path has `key` in a dict, `idx` in a sequence, and `name` in an object.
    return ".".join(str(getattr(k, "key", getattr(k, "idx", getattr(k, "name", k)))) for k in path) or "parameters"
