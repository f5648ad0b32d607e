"""A torch client that declares the loss of one example, and leaves the training loop to Umbel."""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

import torch

from umbel.frameworks.common import dp_sgd_refusals as refusals
from umbel.frameworks.common.adapter import Evaluate, Steps
from umbel.frameworks.common.arguments import build, with_context
from umbel.frameworks.common.by_example.persons import Persons, group_rows_by_unit
from umbel.frameworks.common.by_example.torch_loaders import held_out_units
from umbel.frameworks.common.examples import ExamplesOf, Loader
from umbel.frameworks.torch.adapter import Source, TorchAdapter
from umbel.frameworks.torch.dp_sgd.batches import indices_of
from umbel.sdk.api import Client, Update
from umbel.sdk.batches import Batches
from umbel.sdk.context import Context, call_of, rehearsing

if TYPE_CHECKING:
    from umbel.frameworks.torch.dp_sgd.declared_training import DeclaredTraining


def federate_loss(
    module: Source,
    optimizer: Callable[..., torch.optim.Optimizer],
    loss: Callable[..., torch.Tensor],
    evaluate: Evaluate,
    examples: ExamplesOf,
    *,
    persons: Persons | None = None,
    steps: Steps = None,
) -> Client:
    """Makes a client that Umbel trains by DP-SGD in a loop of its own, so that no loss can mix examples.

    In a job without DP-SGD, the same loop runs without clipping and noise. The client needs Opacus.

    Args:
        module: A function that makes the module, or a module, as for `federate`.
        optimizer: ``optimizer(module)`` returns the optimizer for one round. It also gets ``ctx`` if it takes a second
            argument.
        loss: ``loss(module, batch)`` returns the loss of a batch that has one example. It also gets ``ctx`` if it takes
            a third argument.
        evaluate: ``evaluate(module, batches)`` returns metrics by name, as for `federate`.
        examples: ``examples(ctx)`` returns this silo's ``(training batches, held-out batches)``. The first must be a
            DataLoader with a ``batch_size``.
        persons: ``persons(dataset)`` returns an integer or a string for each row of a loader's dataset, which is the
            same for all rows of one person. Each person is then sampled, clipped and counted as one example. Use it
            with ``unit: Person``.
        steps: The number of batches in a round, in place of ``config.epochs``, or a function of ``ctx`` that returns
            it.

    Example:
        ```python
        # loss_client.py
        import torch
        import umbel
        from torch_client import evaluate, examples  # the example of umbel.torch.federate

        def optimizer(model):
            return torch.optim.SGD(model.parameters(), lr=0.1)

        def loss(model, batch):
            x, y = batch
            return torch.nn.functional.mse_loss(model(x), y)

        app = umbel.torch.federate_loss(lambda: torch.nn.Linear(1, 1), optimizer, loss, evaluate, examples)
        ```

        This job has no ``privacy.differentialPrivacy``, so it adds no noise:

        >>> run = umbel.simulate(umbel.Job("loss_client:app", rounds=5), quiet=True)
        >>> round(run.model["weight"].item(), 1)
        2.0
    """
    return LossClient(
        module=module,
        optimizer=optimizer,
        loss=loss,
        evaluate=evaluate,
        examples=examples,
        persons=persons,
        steps=steps,
    )


class LossClient(TorchAdapter):
    """The client of `federate_loss`. Its ``_train`` is the loss."""

    _has_own_loop = False  # so what `optimizer` does to the module lasts for the round

    def __init__(
        self,
        module: Source,
        optimizer: Callable[..., torch.optim.Optimizer],
        loss: Callable[..., torch.Tensor],
        evaluate: Evaluate,
        examples: ExamplesOf,
        persons: Persons | None,
        steps: Steps,
    ) -> None:
        if not callable(optimizer):
            remedy = "pass a function that creates it, such as `lambda model: torch.optim.SGD(model.parameters(), 0.1)`"
            raise TypeError(f"`optimizer` is a {type(optimizer).__name__}; {remedy}")
        with_context(loss, "loss")  # so that an error about its arguments has its name
        super().__init__(module, loss, evaluate, examples, steps)
        self._make_optimizer = optimizer
        self._persons = persons
        self._training: DeclaredTraining | None = None  # these two exist during a round
        self._optimizer: torch.optim.Optimizer | None = None

    def num_examples(self, ctx: Context) -> int:
        """Returns the number of privacy units, which are rows or persons.

        With ``persons``, the number of rows stays in the silo: it would tell how many rows one person has.
        """
        if self._persons is None:
            return super().num_examples(ctx)
        ctx = self._same_context(ctx)
        if ctx.role == "Evaluate":
            return sum(1 for _ in held_out_units(self._examples.test(ctx), self._persons))
        loader: Any = self._examples.train(ctx)
        indices = indices_of(loader)
        return len(group_rows_by_unit(loader.dataset, indices, self._persons))

    def check_dp_sgd(self, ctx: Context) -> str:
        ctx = self._same_context(ctx)
        training = self._new_training(ctx)
        with rehearsing(ctx, max(1, ctx.round)):  # `optimizer` may divide by the round's number
            self._create_optimizer(training, self._managed_module(ctx).module, ctx)
        line = f"{training.noise}; {training.try_loss()}"
        remarks = training.compare_with_batches(ctx)
        return "; warning: ".join([line, *(remark.code.message if remark.code else remark.text for remark in remarks)])

    def _check_privacy_terms(self, ctx: Context) -> None:
        dp_sgd = call_of(ctx).dp_sgd
        if dp_sgd is not None and dp_sgd.persons != (self._persons is not None):
            raise refusals.refusal(refusals.NO_PERSONS if dp_sgd.persons else refusals.ONLY_EXAMPLES)

    def _new_training(self, ctx: Context) -> DeclaredTraining:
        self._check_privacy_terms(ctx)
        self._require_opacus_and_one_rank(ctx)
        from umbel.frameworks.torch.dp_sgd.declared_training import DeclaredTraining

        module = self._managed_module(ctx).restore(self._client_token)
        if not module.training:  # it was loaded that way; parts that the factory has put into evaluation mode stay so
            module.train()
        loader = self._examples.train(ctx)
        length = self._round_length(ctx)
        return DeclaredTraining(
            ctx=ctx,
            module=module,
            loader=loader,
            persons=self._persons,
            length=length,
            loss=lambda *args: self._train(*args, ctx),
        )

    def _prepare_dp_sgd(self, ctx: Context, parameters: Mapping[str, Any] | None = None) -> None:
        """Does nothing, because there is no script loop to make private."""

    def _fit(self, parameters: dict[str, Any], ctx: Context) -> Update:
        training = self._new_training(ctx)
        self._training = training
        try:
            update = super()._fit(parameters, ctx)
        finally:
            self._training = None
            self._optimizer = None
        call_of(ctx).report.add(*training.report(ctx.round))
        if training.noise is not None:
            training.noise.confirm_applied()
        return update

    def _epochs(self, ctx: Context) -> Iterator[Batches[Any]]:
        assert self._training is not None
        return self._epochs_of(self._training.batches, ctx)

    def _call_train(self, module: torch.nn.Module, batches: Loader, ctx: Context) -> None:
        assert self._training is not None
        if self._optimizer is None:
            self._optimizer = self._create_optimizer(self._training, module, ctx)
            if ctx.round.bit_count() == 1:  # in rounds 1, 2, 4, 8 and so on, each time with other rows
                call_of(ctx).report.add(*self._training.compare_with_batches(ctx))
        self._training.train(self._optimizer, batches)

    def _create_optimizer(
        self, training: DeclaredTraining, module: torch.nn.Module, ctx: Context
    ) -> torch.optim.Optimizer:
        """Has to precede any call of the loss, because the user's function may move the module to its device."""
        with training.unchanged():
            optimizer = build(partial(self._make_optimizer, module), ctx)
        if not isinstance(optimizer, torch.optim.Optimizer):
            raise refusals.refusal(refusals.NO_OPTIMIZER, type(optimizer).__name__)
        training.restrict_to(optimizer)
        return optimizer
