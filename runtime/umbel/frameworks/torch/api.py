"""The functions by which a PyTorch script enters a job, and gets its result."""

import os
import warnings
from collections.abc import Sequence

import torch

from umbel.frameworks.common.adapter import Evaluate, Steps, Train
from umbel.frameworks.common.examples import Count, ExamplesOf
from umbel.frameworks.common.model_settings import describe_difference, read_settings
from umbel.frameworks.torch.adapter import Source, TorchAdapter
from umbel.frameworks.torch.loading import load_file
from umbel.frameworks.torch.parallel.client import Parallel, ParallelClient
from umbel.sdk.api import Client
from umbel.sdk.model_file import ModelFile
from umbel.sdk.model_file import ModelFileError as ModelFileError


def federate(
    module: Source,
    train: Train,
    evaluate: Evaluate,
    examples: ExamplesOf,
    *,
    steps: Steps = None,
    num_examples: Count = None,
    stops_early: bool | None = None,
    keep: Sequence[object] = (),
    parallel: Parallel | None = None,
) -> Client:
    """Makes a client from the functions of a PyTorch training script.

    Umbel adds the proximal term of FedProx and FedNova to the gradients before each optimizer step. Under
    ``differentialPrivacy: {unit: Example}`` the same functions train by DP-SGD, for which `federate_loss` accepts more
    models and gives a stronger guarantee.

    Args:
        module: A function that makes the module, with random numbers seeded by the job. It gets ``ctx`` if it takes one
            argument. It may also be a module, whose weights are then the initial ones.
        train: ``train(module, batches)`` trains for one epoch, with a new optimizer or a kept one. It is called
            ``config.epochs`` times a round (by default once), and its batches end early when the round is about to
            close. It may return its loss or metrics, the module, or both. Hooks, wrappers and layers that a call adds
            are removed before the next.
        evaluate: ``evaluate(module, batches)`` returns metrics by name, as means over the examples. Like ``train``, it
            also gets ``ctx`` if it takes a third argument.
        examples: ``examples(ctx)`` returns this silo's ``(training batches, held-out batches)``. The second may be
            None.
        steps: The number of batches in a round, or a function of ``ctx`` that returns it. With it, ``train`` is called
            once a round instead of once an epoch.
        num_examples: ``num_examples(batches)`` counts the examples in the training data or in the held-out data. The
            first count is the silo's weight in the average. By default, Umbel infers it.
        stops_early: Whether the training can end before its planned steps, as with ``break`` or early stopping. If it
            cannot, an update that the deadline has cut short can be scaled up. By default, Umbel infers it.
        keep: What else has to last from round to round, such as a moving average of the weights: objects with
            ``state_dict`` and ``load_state_dict``, tensors, dicts of numbers, and names of the module's attributes.
            Each silo saves its own values with each committed round, and never sends them.
        parallel: How a silo with several ranks trains: ``"ddp"``, ``"fsdp"``, or a function ``parallel(module, ctx)``
            that applies ``fully_shard`` or returns a ``DistributedDataParallel``. Umbel then makes the process group.
            With one rank, the module is only moved to ``ctx.device``.

    Example:
        ```python
        # torch_client.py
        import torch
        import umbel

        def examples(ctx):
            x = torch.randn(64, 1)
            loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(x, 2 * x), batch_size=8)
            return loader, loader

        def train(model, batches):
            optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
            for x, y in batches:
                optimizer.zero_grad()
                torch.nn.functional.mse_loss(model(x), y).backward()
                optimizer.step()

        def evaluate(model, batches):
            return {"loss": torch.cat([(model(x) - y) ** 2 for x, y in batches]).mean()}

        app = umbel.torch.federate(lambda: torch.nn.Linear(1, 1), train, evaluate, examples)
        ```

        >>> run = umbel.simulate(umbel.Job("torch_client:app", rounds=5), quiet=True)
        >>> round(run.model["weight"].item(), 1)
        2.0
    """
    arguments = (module, train, evaluate, examples, steps)
    client = TorchAdapter(*arguments) if parallel is None else ParallelClient(*arguments).declare_parallel(parallel)
    return client.declare_keep(keep).declare(num_examples, stops_early)


def load[Loaded: torch.nn.Module](module: Loaded, path: str | os.PathLike[str]) -> Loaded:
    """Loads the model of a job into a PyTorch module, and returns the module.

    It warns if the file lacks trained tensors, such as private ones, or if the frozen weights or a setting such as
    an adapter's ``lora_alpha`` differ from those of the training.

    Args:
        module: The module to load into. It may be compiled or wrapped, and have tied or frozen weights.
        path: The ``model.safetensors`` that a job has written.

    Raises:
        UmbelError: A tensor in the file does not fit the module. The module is then unchanged.

    Example:
        With the ``torch_client.py`` of `umbel.torch.federate`:

        >>> import torch
        >>> run = umbel.simulate(umbel.Job("torch_client:app", rounds=5), quiet=True)
        >>> model = umbel.torch.load(torch.nn.Linear(1, 1), run.path / "model.safetensors")
        >>> round(model(torch.tensor([3.0])).item(), 1)
        6.0
    """
    file = ModelFile(path)
    file.warn_of(load_file(module, file, "create the module with the job's own factory"))
    difference = describe_difference(file.settings, read_settings(module))
    if difference:
        warnings.warn(f"{path}: {difference}; create the module with the training's settings", stacklevel=2)
    return module
