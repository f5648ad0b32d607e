"""The adapter for PyTorch: it makes a client from a module and from functions that train and evaluate it.

A training script expects to own its process. A client is handed other weights in each round, may be restarted, and in a
simulation may share one module with thousands of others. This adapter bridges the two. It promises that the script
trains as it would on its own, or else says why it cannot.

So before each call it restores the module (`managed_module`) and the optimizers that the script keeps (`inferred`).
During the call it applies the strategy's additions to the gradients (`optimizer_steps`), and under DP-SGD it clips them
and adds noise (`dp_sgd`). The adapters for Lightning and transformers build on this one.
"""

import contextlib
import importlib.util
import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from copy import deepcopy
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

import torch

from umbel.common.imports import AfterImport
from umbel.frameworks.common import dp_sgd_refusals as refusals
from umbel.frameworks.common.adapter import Adapter, Evaluate, Steps, Train, until_deadline
from umbel.frameworks.common.arguments import takes_context
from umbel.frameworks.common.by_example.counting import evaluate_per_example
from umbel.frameworks.common.examples import ExamplesOf, Loader
from umbel.frameworks.common.model_builder import ModelBuilder
from umbel.frameworks.common.returned import split_model_and_metrics
from umbel.frameworks.inferred.script_variables import ScriptScope
from umbel.frameworks.inferred.torch import kept_optimizers
from umbel.frameworks.inferred.torch.script_state import ScriptState, ScriptVariables
from umbel.frameworks.torch import inner_optimizer, pretrained
from umbel.frameworks.torch.empty_module import build_without_weights
from umbel.frameworks.torch.managed_module import ManagedModule, call_factory, in_training_mode
from umbel.frameworks.torch.optimizer_steps import OptimizerSteps
from umbel.frameworks.trainer_hooks import lightning as lightning_hooks
from umbel.manifest import strategies
from umbel.manifest.traits import Trait
from umbel.sdk.api import Evaluation, Unsupported, Update
from umbel.sdk.batches import Batches
from umbel.sdk.call import RUNNING_WORKERS
from umbel.sdk.context import Context, call_of, changed, rehearsing, seed_call
from umbel.sdk.reported_metrics import Remark
from umbel.sdk.seeding import seed_globals
from umbel.tensors.checkpoint_names import ConvertedCheckpoint

if TYPE_CHECKING:
    from umbel.frameworks.torch.dp_sgd.training import PrivateTraining

type Source = torch.nn.Module | Callable[..., torch.nn.Module]

NO_OPTIMIZER = "could not add its term to the gradients; use an optimizer, such as torch.optim.SGD"
NO_PROCESS_GROUP = Remark(
    "each rank alone",
    "this silo's ranks have no process group, and only the first rank's weights count; to train together, write "
    'federate(…, parallel="ddp")',
)
SAME_SEED = Remark(
    "same seed",
    "`train` sets the same seed in each round, so it shuffles the same way each time; remove that line, because Umbel "
    "seeds each call",
)

TRANSFORMERS_TRAINER = "transformers.trainer"


class TorchAdapter(Adapter, ModelBuilder):
    """The client that `umbel.torch.federate` makes."""

    how_frozen = "declared by requires_grad=False in the factory, and inferred for a buffer with infinities"
    how_buffers = "declared by register_buffer"
    _uses_trainer = False  # of Lightning or transformers, whose schedule continues over the rounds
    _in_training_loss = False  # `evaluate` is called for a strategy, so a scheduler's step in it does not count
    _has_own_loop = True  # the user's `train` is called for each epoch, and prepares the module each time
    _has_keep = False  # whether its `federate` takes the argument ``keep``
    _in_population = False  # it is a numbered client of a simulated population, and lives for one call
    _persons: Callable[[Any], Any] | None = None  # see `federate_loss`

    def __init__(
        self, module: Source, train: Train, evaluate: Evaluate, examples: ExamplesOf, steps: Steps = None
    ) -> None:
        super().__init__(train, evaluate, examples, steps)
        self._client_token: object | None = None  # identifies a virtual client that shares the module with others
        self._last_manual_seed = (0, 0)  # the last round in which `train` has set a seed, and that seed
        self._source = module
        self._variables = ScriptVariables(ScriptScope(train, module, examples))
        # These two are empty until first needed. They are containers so that copies of the client can share them.
        self._module_slot: list[ManagedModule] = []
        self._keeps_optimizers: set[bool] = set()
        self._evaluate_needs_grad = False  # as in physics-informed networks
        self._loss_is_mean: bool | None = None  # known only under DP-SGD

    def declare_keep(self, keep: Sequence[object]) -> Self:
        """Takes the argument of `federate`. Raises TypeError."""
        self._variables = ScriptVariables(self._variables.scope, keep)
        self._has_keep = True
        return self

    def declarations(self) -> Iterator[str]:
        yield from super().declarations()
        if self._has_keep:
            yield self._variables.declaration()

    def num_examples(self, ctx: Context) -> int:
        """Counts the examples, and validates `keep` and the model.

        A silo counts when it joins, so a wrong ``keep`` is refused before round 1.
        """
        self._variables.check(ctx)
        count = super().num_examples(ctx)
        TorchAdapter.check_model(self, self._same_context(ctx))  # a job that starts from a file may skip it
        return count

    def check_model(self, job: Context, zeros: Collection[str] | None = None) -> None:
        if self._variables.names:
            self._script_state(job)

    def __getstate__(self) -> dict[str, Any]:
        """Omits the module, because a copy of the client builds its own when needed."""
        return {**super().__getstate__(), "_module_slot": []}

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        """Copies the client, but shares a module to which the script itself refers.

        If the script has made an optimizer for its module, the clients of a simulation take turns with that one.
        """
        memo[id(self._keeps_optimizers)] = self._keeps_optimizers
        if self._script_refers_to_module:
            memo[id(self._source)] = self._source
        copied = object.__new__(type(self))
        vars(copied).update(deepcopy(self.__getstate__(), memo))
        if self._script_refers_to_module:
            copied._module_slot = self._module_slot
            copied._client_token = object()
        return copied

    @cached_property
    def _script_refers_to_module(self) -> bool:
        """Whether the script holds an optimizer of the module, or an object in ``keep`` such as a moving average.
        These would not follow a copy of the module."""
        if not isinstance(self._source, torch.nn.Module):
            return False
        return bool(self._variables.objects) or kept_optimizers.is_referred_to(self._source)

    def share_with(self, another: Self) -> None:
        """Lets another virtual client use this module, which is restored and gets other weights for each client."""
        another._in_population = True
        if self._module_is_same_for_all:
            another._module_slot = self._module_slot
            another._client_token = object()

    @cached_property
    def _module_is_same_for_all(self) -> bool:
        return isinstance(self._source, torch.nn.Module) or not takes_context(self._source)

    def initial(self, ctx: Context) -> dict[str, Any]:
        return self._managed_module(self._same_context(ctx)).initial_tensors(views=call_of(ctx).only_initial)

    def build_model(self, ctx: Context) -> torch.nn.Module:
        return self._managed_module(self._same_context(ctx)).module

    def converted(self, files: Sequence[Path]) -> ConvertedCheckpoint | None:
        return pretrained.convert_checkpoint(self._module_slot[0].module, files)

    def check_dp_sgd(self, ctx: Context) -> str:
        """Returns a line on how this silo would train under ``call_of(ctx).dp_sgd``. Raises Unsupported."""
        return str(self._prepare_dp_sgd(self._same_context(ctx)))

    def _check_privacy_terms(self, ctx: Context) -> None:
        """Checks that this client meets the DP-SGD requirements of the job and the site.

        Raises:
            Unsupported: A requirement is not met.
        """
        self._variables.check(ctx)
        dp_sgd = call_of(ctx).dp_sgd
        if dp_sgd is not None and dp_sgd.persons:
            raise refusals.refusal(refusals.NO_PERSONS)
        if dp_sgd is not None and dp_sgd.declared_loss:
            raise refusals.refusal(refusals.OWN_LOOP)

    def _require_opacus_and_one_rank(self, ctx: Context) -> None:
        if ctx.world_size > 1:
            raise refusals.refusal(refusals.RANKS, ctx.world_size)
        if importlib.util.find_spec("opacus") is None:
            raise refusals.refusal(refusals.NO_OPACUS)

    def evaluate(self, parameters: dict[str, Any], ctx: Context) -> Evaluation:
        self._check_privacy_terms(ctx)
        return super().evaluate(parameters, ctx)

    def _measure_held_out(self, parameters: Mapping[str, Any], batches: Loader, ctx: Context) -> Mapping[str, float]:
        """Delegates to ``_measure``, which itself evaluates per example under DP-SGD, so the module loads only once."""
        return self._measure(parameters, batches, ctx)

    def _prepare_dp_sgd(self, ctx: Context, parameters: Mapping[str, Any] | None = None) -> PrivateTraining | None:
        """Probes the user's loop, and returns this round's DP-SGD for it; None without DP-SGD. Raises Unsupported."""
        dp_sgd = call_of(ctx).dp_sgd
        if dp_sgd is None:
            return None
        if self._uses_trainer:
            raise refusals.refusal(refusals.TRAINER)
        self._check_privacy_terms(ctx)
        self._require_opacus_and_one_rank(ctx)
        from umbel.frameworks.torch.dp_sgd.probe import Probe
        from umbel.frameworks.torch.dp_sgd.random_source import RandomSource
        from umbel.frameworks.torch.dp_sgd.training import PrivateTraining

        loader = self._examples.train(ctx)
        managed = self._managed_module(ctx)
        if parameters is not None:
            managed.load(parameters, ctx)
        probe = Probe(loader, partial(managed.restore, self._client_token), partial(self._train_for_probe, ctx=ctx))
        # The probe draws from a copy of the context, and the seeding is repeated, so that it shifts no random numbers.
        self._loss_is_mean = probe.run(RandomSource.of(changed(ctx), dp_sgd.secret), self._loss_is_mean)
        seed_call(ctx)
        length = self._round_length(ctx)
        return PrivateTraining(ctx, dp_sgd, loader, length, self._loss_is_mean, is_filled=probe.needs_filling)

    def _train_for_probe(self, module: torch.nn.Module, batches: Loader, ctx: Context) -> None:
        """Calls `train` outside the round's count of steps, with the same random numbers each time."""
        self._optimizers(ctx)  # notes their initial state, which the trial must not change
        with rehearsing(ctx, max(1, ctx.round)) as counter:
            seed_call(ctx)
            try:
                with self._attach_trainers(module, ctx):
                    self._call_train(in_training_mode(module), next(ctx.epochs(batches)), ctx)
            finally:
                if counter.delegated:  # `train` has started a Trainer
                    raise refusals.refusal(refusals.TRAINER)

    def _fit(self, parameters: dict[str, Any], ctx: Context) -> Update:
        dp_sgd = self._prepare_dp_sgd(ctx, parameters)
        module = self._managed_module(ctx).restore(self._client_token)
        with self._script_state(ctx).training(self._state, ctx, self._client_token):
            return self._train_round(module, parameters, dp_sgd, ctx)

    def _train_round(
        self, module: torch.nn.Module, parameters: dict[str, Any], dp_sgd: PrivateTraining | None, ctx: Context
    ) -> Update:
        """Loads the global model, calls `train` for each local epoch, and returns the trained weights."""
        managed = self._managed_module(ctx)
        seed = torch.initial_seed()
        managed.load(parameters, ctx)
        metrics: dict[str, float] = {}

        # What the strategy adds to each gradient: FedProx's μ·(w − anchor), and a correction such as SCAFFOLD's.
        mu = float(ctx.strategy_parameters.get("mu", 0.0))
        additions = call_of(ctx).gradient_additions
        additions.used = True
        anchor = managed.key_by_tensor(additions.anchor or {})
        correction = managed.key_by_tensor(additions.correction or {})
        # The strategy's callback runs after each optimizer step, on the module's weights, and not after each batch.
        call_of(ctx).counter.after_step = None
        after_step = partial(managed.call_with_weights, additions.after_step) if additions.after_step else None

        optimizers = self._optimizers(ctx)
        rehearse = partial(self._rehearse, parameters, ctx)
        with (
            optimizers.carried(
                self._state,
                ctx,
                rehearse,
                shared=self._client_token is not None,
                declared=self._variables.declared_tensors(),
            ),
            OptimizerSteps(
                module=module,
                mu=mu,
                anchor=anchor,
                correction=correction,
                plain_rate=additions.plain_rate,
                after_step=after_step,
                ctx=ctx,
            ) as steps,
        ):
            epochs = self._epochs(ctx) if dp_sgd is None else self._epochs_of(dp_sgd.batches, ctx)
            for epoch_index, epoch in enumerate(epochs):
                if epoch_index and self._has_own_loop:  # the epoch before may have added hooks or wrappers
                    managed.restore(self._client_token)
                # Gradients that an epoch accumulates without a step carry over to the next. A trainer leaves none.
                gradient_scope = optimizers.accumulating(self._state, ctx) if dp_sgd is None else dp_sgd.epoch(module)
                with (
                    contextlib.nullcontext() if self._uses_trainer else gradient_scope,
                    inner_optimizer.carry_state(module, self._state, ctx, bool(optimizers)),
                ):
                    metrics = self._train_epoch(module, epoch, steps, ctx)
        if dp_sgd is not None:
            dp_sgd.finish()

        if (mu or additions.needed) and not steps.done and managed.differs_from(parameters):
            raise Unsupported(f"`train` changed the weights itself, so {ctx.strategy} {NO_OPTIMIZER}")
        arrays = managed.export_arrays()
        call_of(ctx).report.optimizers_idle = not (steps.done or steps.foreign)
        # SCAFFOLD and FedNova divide by the optimizer's steps, which gradient accumulation makes fewer than batches.
        if steps.done and (additions.plain_rate is not None or strategies.has(ctx.strategy, Trait.STEP_COUNTS)):
            call_of(ctx).counter.recount(steps.max_per_parameter)
        additions.corrected.update(managed.received_names(steps.corrected))
        call_of(ctx).report.add(*self._collect_remarks(managed, seed, ctx))
        return Update(arrays | managed.constants(parameters), metrics)

    def _rehearse(
        self, parameters: Mapping[str, Any], ctx: Context, made_in: int, extent: contextlib.AbstractContextManager[Any]
    ) -> None:
        """Runs a throwaway training, so that ``train`` recreates the optimizers that it kept before a restart.

        Afterwards the weights, the silo's state and the random generators are reset to the start of the round.

        Args:
            made_in: The round in which ``train`` first created the optimizers. It sees that round again, since it may
                create them under ``if ctx.round == 1``.
            extent: A context manager that ends the throwaway training.
        """
        managed = self._managed_module(ctx)
        module = managed.restore(self._client_token)
        shown_round = made_in if 0 < made_in < ctx.round else ctx.round
        with (
            rehearsing(ctx, shown_round),
            self._script_state(ctx).rehearsing(),
            extent,
            self._attach_trainers(module, ctx),
        ):
            for epoch in self._epochs(ctx):
                self._call_train(in_training_mode(module), epoch, ctx)
        managed.restore(self._client_token)
        managed.load(parameters, ctx)
        seed_call(ctx)

    def _train_epoch(
        self, module: torch.nn.Module, epoch: Batches[Any], steps: OptimizerSteps, ctx: Context
    ) -> dict[str, float]:
        """Calls `train` once, and returns its metrics. Afterwards the module has the trained weights, also if `train`
        has trained a copy and returned that."""
        managed = self._managed_module(ctx)
        steps_before = steps.done

        def stepped_module() -> bool:
            return steps.done > steps_before

        returned = None
        steps.foreign.clear()
        epoch.at_start = managed.refuse_sharded
        # If the deadline interrupts `train`, it returns nothing, so work on a copy of the module cannot be saved.
        with until_deadline(ctx, lambda: stepped_module() or not steps.foreign), self._attach_trainers(module, ctx):
            returned = self._call_train(in_training_mode(module), epoch, ctx)
        managed.refuse_sharded()
        trained, metrics = split_model_and_metrics(returned, managed.is_model)
        epoch.other_steps = steps.done - steps_before
        managed.refuse_new_layers(module, steps.foreign)
        copied_back = trained is not None and managed.copy_from(trained, in_place=stepped_module())
        # `train` may have returned a wrapper, such as peft's, and trained only the wrapper's layers.
        if not copied_back and isinstance(trained, torch.nn.Module) and not stepped_module():
            managed.refuse_new_layers(trained, steps.foreign)
        # The steps on a copy did not get the strategy's gradient additions.
        if (
            copied_back
            and not stepped_module()
            and (ctx.strategy_parameters.get("mu") or call_of(ctx).gradient_additions.needed)
        ):
            raise Unsupported(
                f"`train` trained a different module; {ctx.strategy} needs the module that was passed to `train`"
            )
        return metrics

    def _attach_trainers(self, module: torch.nn.Module, ctx: Context) -> contextlib.AbstractContextManager[None]:
        return attach_trainers(module, ctx, self._uses_trainer, self._state)

    def _collect_remarks(self, managed: ManagedModule, seed: int, ctx: Context) -> Iterator[Remark]:
        """Yields the notices about a training that began with torch's ``seed``."""
        current_seed = torch.initial_seed()
        if current_seed != seed:  # `train` has called `torch.manual_seed`
            last_round, last_seed = self._last_manual_seed
            if 0 < last_round < ctx.round and last_seed == current_seed:
                yield SAME_SEED
            self._last_manual_seed = ctx.round, current_seed
        if (
            call_of(ctx).persistent_loaders
            and not self._in_population
            and RUNNING_WORKERS not in call_of(ctx).report.remarks
        ):
            yield RUNNING_WORKERS  # already in the first round, because the adapter keeps its loaders
        if ctx.world_size > 1 and not torch.distributed.is_initialized():
            yield NO_PROCESS_GROUP
        changed_attributes = managed.snapshot.changed_numbers() if self._in_population else []
        names = [name for name in changed_attributes if name not in self._variables.names]
        if names:
            text = f"numbered clients share one module, so its attribute {names[0]} is restored after each training"
            declare = f'write federate(…, keep=["{names[0]}"]), or ' if self._has_keep else ""
            yield Remark("attribute", f"{text}; {declare}make it a buffer, and list it in spec.model.localParameters")

    def training_loss(self, parameters: dict[str, Any], ctx: Context) -> float:
        self._in_training_loss = True
        try:
            return super().training_loss(parameters, ctx)
        finally:
            self._in_training_loss = False

    def _call_train(self, module: torch.nn.Module, batches: Loader, ctx: Context) -> Any:
        return self._train(module, batches, ctx)

    def _call_evaluate(self, module: torch.nn.Module, batches: Loader, ctx: Context) -> Mapping[str, float]:
        return self._evaluate(module, batches, ctx)

    def _measure(self, parameters: Mapping[str, Any], batches: Loader, ctx: Context) -> Mapping[str, float]:
        managed = self._managed_module(ctx)
        module = managed.restore(self._client_token).eval()
        dp_sgd = call_of(ctx).dp_sgd
        # `evaluate` may step a scheduler such as ReduceLROnPlateau. A trainer has done that while it trained.
        scheduler_steps_count = not (self._uses_trainer or self._in_training_loss or dp_sgd)
        with (
            self._script_state(ctx).evaluating(ctx, self._client_token),
            self._optimizers(ctx).evaluating(ctx, scheduler_steps_count),
            torch.set_grad_enabled(self._evaluate_needs_grad),
        ):
            managed.load(parameters, ctx)  # last, because an object in ``keep`` may contain the module
            try:
                if dp_sgd is not None:
                    evaluate = partial(self._call_evaluate, module, ctx=ctx)
                    return evaluate_per_example(evaluate, batches, dp_sgd.metrics, self._persons)
                return self._call_evaluate(module, batches, ctx)
            except RuntimeError as error:
                if self._evaluate_needs_grad or "does not require grad" not in str(error):
                    raise
        # `evaluate` has failed because autograd was off. Repeat it with autograd, which stays on from now on.
        self._evaluate_needs_grad = True
        return self._measure(parameters, batches, ctx)

    def _optimizers(self, ctx: Context) -> kept_optimizers.KeptOptimizers:
        """Returns the optimizers that the script keeps between calls of `train`."""
        # The search takes milliseconds, so it is not repeated for each virtual client of a script that keeps none.
        optimizers = self._managed_module(ctx).optimizers(search=self._keeps_optimizers != {False})
        self._keeps_optimizers.add(bool(optimizers))
        return optimizers

    def _script_state(self, ctx: Context) -> ScriptState:
        managed = self._managed_module(ctx)
        if managed.script is None or managed.script.numbered != self._in_population:
            managed.script = ScriptState(managed.module, self._variables, self._in_population, self._has_keep)
        return managed.script

    def _managed_module(self, ctx: Context) -> ManagedModule:
        if not self._module_slot:
            factory = partial(self._new_module, ctx)
            module = build_without_weights(factory) if call_of(ctx).without_values else factory()
            self._module_slot.append(ManagedModule(module))
            seed_call(ctx)  # back from the factory's seed to this call's
        return self._module_slot[0]

    def _new_module(self, ctx: Context) -> torch.nn.Module:
        # As at the server, because frozen weights do not travel and must be equal.
        seed_globals(ctx.seed, round_=0, silo="")
        module = self._source if isinstance(self._source, torch.nn.Module) else call_factory(self._source, ctx)
        if not isinstance(module, torch.nn.Module):
            raise TypeError(f"the model's factory returned a {type(module).__name__}; return the module alone")
        return module


class TrainerAdapter(TorchAdapter):
    """A client whose trainer knows the length of a round, so that it is called once, whatever ``config`` says."""

    how_stops = "the code of the trainer's callbacks"
    _uses_trainer = True

    def planned(self, ctx: Context) -> str:
        return "planned steps as the trainer states them"

    def _epochs(self, ctx: Context) -> Iterator[Batches[Any]]:
        return ctx.epochs(self._examples.train(ctx))


@contextlib.contextmanager
def attach_trainers(module: torch.nn.Module, ctx: Context, continues: bool, state: dict[str, Any]) -> Iterator[None]:
    """Connects a Lightning or transformers trainer to the round, whether an adapter or ``train`` creates it.

    Args:
        continues: Whether the trainer's schedule continues across rounds.
        state: What the adapter keeps between rounds.
    """
    with contextlib.ExitStack() as stack:
        if lightning_hooks.package_of(module) is not None:
            stack.enter_context(lightning_hooks.attached(module, ctx, continues, state))
        elif TRANSFORMERS_TRAINER in sys.modules:
            stack.enter_context(_attach_transformers(ctx))
        else:  # `train` itself may import it
            finder = AfterImport([TRANSFORMERS_TRAINER], lambda _: stack.enter_context(_attach_transformers(ctx)))
            sys.meta_path.insert(0, finder)
            stack.callback(sys.meta_path.remove, finder)
        yield


def _attach_transformers(ctx: Context) -> contextlib.AbstractContextManager[None]:
    from umbel.frameworks.trainer_hooks import transformers as transformers_hooks

    return transformers_hooks.attached(ctx)
