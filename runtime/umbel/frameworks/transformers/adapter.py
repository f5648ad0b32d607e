"""The adapter for the `Trainer` of Hugging Face, and so for TRL and peft."""

import contextlib
import gc
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Any
from weakref import WeakKeyDictionary

import torch
from transformers import EarlyStoppingCallback, Trainer

from umbel.frameworks.common import trainers
from umbel.frameworks.common.arguments import gets_context
from umbel.frameworks.common.examples import Count, Examples, Loader
from umbel.frameworks.common.model_builder import processor_of
from umbel.frameworks.inferred.transformers import trainer_callbacks, trainer_counters, trainer_subclass
from umbel.frameworks.torch.adapter import Source, TrainerAdapter
from umbel.frameworks.torch.dp_sgd.trainer_rows import evaluate_rows
from umbel.frameworks.torch.managed_module import ManagedModule
from umbel.frameworks.torch.parallel.client import Parallel, ParallelClient
from umbel.frameworks.torch.reference_model import check_initial_model, refuse_moving_reference
from umbel.frameworks.torch.tensors import unwrapped_state_dict
from umbel.sdk.api import Client, Evaluation, Unsuitable, Unsupported, Update
from umbel.sdk.context import Context, call_of
from umbel.sdk.loaders import length_of

NO_METRICS = ("_runtime", "_per_second", "_preparation_time", "epoch", "num_input_tokens_seen")  # ends of names
ALREADY_SHARDED = "is_distributed_loading_by_transformers"  # a Trainer neither moves nor wraps a model with this mark

# By module and not by client, since virtual clients may share a module.
_references: WeakKeyDictionary[ManagedModule, ReferenceWeights] = WeakKeyDictionary()


class ReferenceWeights:
    """Keeps the reference model of a trainer such as TRL's `DPOTrainer` the same in all rounds.

    Such a trainer takes its reference from the model that it gets when it is made. Each call makes a new trainer, so
    the reference would be the current model, and the loss of every evaluation would be that of no training at all.

    So this holds the trainable weights as the factory made them, and swaps them in while a trainer is constructed.
    """

    def __init__(self, module: torch.nn.Module) -> None:
        self._weights = {p: p.detach().to("cpu", copy=True) for p in module.parameters() if p.requires_grad}
        self._adapters = set(getattr(module, "peft_config", ()))
        self._needed: bool | None = None  # unknown before the first trainer

    def make_trainer(self, make: Callable[[], Any], restore: Callable[[], torch.nn.Module]) -> Any:
        """Returns the result of ``make``. ``restore`` removes from the module what a trainer has added."""
        # Only a trainer shows whether it has a reference. If the first has one, it is discarded and made again below.
        if not self._needed:
            trainer = make()
            self._needed = bool(self._weights) and hasattr(trainer, "ref_model")
            if not self._needed:
                self._weights = {}
                return trainer
            del trainer
        adapters = getattr(restore(), "peft_config", {})
        for name in adapters.keys() - self._adapters:  # peft still lists the last trainer's reference adapter
            del adapters[name]
        current = {parameter: parameter.data for parameter in self._weights}
        for parameter, initial in self._weights.items():
            parameter.data = initial.to(parameter.device, copy=True)
        try:
            return make()
        finally:
            for parameter, values in current.items():
                parameter.data = values.to(parameter.device, parameter.dtype)

    def check_initial(self, trainer: Any, module: torch.nn.Module, initial: Mapping[str, Any]) -> None:
        """Raises WrongResult if the trainer has a reference, and the job's initial model has other weights."""
        tensors = unwrapped_state_dict(module)
        made = {name: self._weights[tensor] for name, tensor in tensors.items() if tensor in self._weights}
        if made:
            candidates = [made] if trainer.ref_model is None else [made, unwrapped_state_dict(trainer.ref_model)]
            check_initial_model(candidates, ((name, initial[name]) for name in made if name in initial))


def federate(
    model: Source,
    trainer: Callable[..., Any],
    examples: Callable[..., Any],
    *,
    num_examples: Count = None,
    stops_early: bool | None = None,
    parallel: Parallel | None = None,
) -> Client:
    """Makes a client from a script that trains with the ``Trainer`` of Hugging Face's transformers.

    The trainer's ``num_train_epochs`` or ``max_steps`` are those of one round. Its learning-rate schedule spans all
    rounds.

    Args:
        model: A function that makes the model, with its peft adapters if it has any, or the model itself, as for
            `umbel.torch.federate`.
        trainer: ``trainer(model, data)`` returns the ``Trainer`` for the model and for what ``examples`` has returned.
            It also gets ``ctx`` if it takes a third argument.
        examples: ``examples(ctx)`` returns this silo's data: a DatasetDict, or
            ``(training dataset, held-out dataset)``. The second dataset may be None.
        num_examples: ``num_examples(batches)`` counts the examples in the training data or in the held-out data. The
            first count is the silo's weight in the average. By default, Umbel infers it.
        stops_early: Whether the training can end before its planned steps, as with ``break`` or early stopping. If it
            cannot, an update that the deadline has cut short can be scaled up. By default, Umbel infers it.
        parallel: How a silo with several ranks trains: ``"ddp"``, ``"fsdp"``, or a function ``parallel(model, ctx)``
            that applies ``fully_shard``. The trainer splits the data among the ranks.

    Example:
        ```python
        # transformers_client.py
        import umbel
        from transformers import BertConfig, BertForSequenceClassification, PrinterCallback, Trainer, TrainingArguments

        def network():
            config = BertConfig(vocab_size=3, hidden_size=8, num_hidden_layers=0, num_attention_heads=1)
            return BertForSequenceClassification(config)

        def examples(ctx):
            rows = 16 * [{"input_ids": [1], "labels": 0}, {"input_ids": [2], "labels": 1}]
            return rows, rows

        def trainer(model, data):
            arguments = TrainingArguments("out", learning_rate=0.05, save_strategy="no", disable_tqdm=True)
            made = Trainer(model, arguments, train_dataset=data[0], eval_dataset=data[1])
            made.remove_callback(PrinterCallback)
            return made

        app = umbel.transformers.federate(network, trainer, examples)
        ```

        >>> run = umbel.simulate(umbel.Job("transformers_client:app", rounds=2), quiet=True)
        >>> run.history[-1]["loss"] < 0.1
        True
    """
    args = (model, trainer, examples)
    client = (
        TransformersAdapter(*args)
        if parallel is None
        else ParallelTransformersAdapter(*args).declare_parallel(parallel)
    )
    return client.declare(num_examples, stops_early)


class RowExamples(Examples):
    """A `Trainer` makes the batches, so each item of a dataset is one example."""

    def _inferred_count(self, batches: Loader) -> int:
        length = length_of(batches)
        return super()._inferred_count(batches) if length is None else length


class TransformersAdapter(TrainerAdapter):
    """The client that `umbel.transformers.federate` makes.

    It does not check the trainer at the join: `trainer` gets the model, and may keep a copy from its first call.
    """

    def __init__(self, model: Source, trainer: Callable[..., Any], examples: Callable[..., Any]) -> None:
        # There is no `train` or `evaluate` of the user's. In their place, the base class keeps the trainer's factory.
        super().__init__(model, trainer, trainer, examples)
        self._examples = RowExamples(examples)
        self._knows_round = gets_context(trainer)
        self._evaluated_rows: int | None = None  # of the trainer's own held-out data
        self._from_file: Mapping[str, Any] = {}  # the model of spec.model.initial, while round 1 is trained

    def find_processor(self, ctx: Context) -> Any:
        """Makes the trainer with empty datasets, as a pair or by name. One that needs real ones shows no tokenizer."""
        ctx = self._same_context(ctx)
        managed = self._managed_module(ctx)
        empty_data: list[Any] = [([], []), defaultdict(list)]
        for data in empty_data:
            try:
                with contextlib.suppress(Exception):
                    return processor_of(self._train(managed.module, data, ctx))
            finally:
                managed.restore()
        return None

    def evaluate(self, parameters: dict[str, Any], ctx: Context) -> Evaluation:
        evaluation = super().evaluate(parameters, ctx)
        if call_of(ctx).dp_sgd is not None:  # the rows were counted one by one
            return evaluation
        # The user may have given the trainer another split than the held-out one, or a part of it.
        return Evaluation(self._evaluated_rows or evaluation.num_examples, evaluation.metrics)

    def _fit(self, parameters: dict[str, Any], ctx: Context) -> Update:
        self._capture_reference(ctx)
        job = call_of(ctx).job
        self._from_file = parameters if job and job.starts_from_file and ctx.round == 1 else {}
        try:
            return super()._fit(parameters, ctx)
        finally:
            self._from_file = {}

    def _measure_held_out(self, parameters: Mapping[str, Any], batches: Loader, ctx: Context) -> Mapping[str, float]:
        """Under differential privacy, evaluates the trainer's own, tokenized rows one at a time."""
        dp_sgd = call_of(ctx).dp_sgd
        if dp_sgd is None:
            return self._measure(parameters, batches, ctx)
        self._capture_reference(ctx)
        managed = self._managed_module(ctx)
        module = managed.restore(self._client_token).eval()
        managed.load(parameters, ctx)
        return evaluate_rows(self._make_trainer(module, ctx), batches, dp_sgd.metrics)

    def _measure(self, parameters: Mapping[str, Any], batches: Loader, ctx: Context) -> Mapping[str, float]:
        self._capture_reference(ctx)
        return super()._measure(parameters, batches, ctx)

    def _capture_reference(self, ctx: Context) -> ReferenceWeights:
        """Returns the module's reference weights, which the first call captures.

        The first call has to come before the module gets the weights of a round.
        """
        managed = self._managed_module(ctx)
        if managed not in _references:
            _references[managed] = ReferenceWeights(managed.restore(self._client_token))
        return _references[managed]

    def _call_train(self, module: torch.nn.Module, batches: Loader, ctx: Context) -> Any:
        trainer = self._make_trainer(module, ctx)
        refuse_moving_reference(trainer.args)
        if self._from_file:
            self._capture_reference(ctx).check_initial(trainer, module, self._from_file)
        create_scheduler = trainer.create_scheduler
        for callback in trainer.callback_handler.callbacks:
            if isinstance(callback, EarlyStoppingCallback):
                call_of(ctx).report.add(trainers.begins_again(callback))
        if trainer.args.load_best_model_at_end:
            call_of(ctx).report.add(trainers.begins_again("load_best_model_at_end"))

        # With 100 steps a round and 5 rounds, round 3 gets a schedule of 500 steps that stands at step 200.
        def create_job_scheduler(num_training_steps: int, optimizer: Any = None) -> Any:
            create_scheduler(num_training_steps * trainers.total_rounds(ctx), optimizer)
            earlier_steps = num_training_steps * trainers.rounds_before(ctx)
            trainers.fast_forward_scheduler(trainer.lr_scheduler, earlier_steps, call_of(ctx).report)
            return trainer.lr_scheduler

        trainer.create_scheduler = create_job_scheduler
        try:
            with (
                trainer_counters.continued(trainer, ctx, self._knows_round) as job_counters,
                trainer_callbacks.continued(trainer, job_counters, self._state, ctx),
                trainer_subclass.training(trainer, None if self._knows_round else job_counters, self._state, ctx),
            ):
                return trainer.model, trainer.train().training_loss
        finally:
            del trainer.create_scheduler

    def _call_evaluate(self, module: torch.nn.Module, batches: Loader, ctx: Context) -> Mapping[str, float]:
        trainer = self._make_trainer(module, ctx)
        trainer_subclass.restore_counters(trainer, ctx)
        held_out = trainer.eval_dataset
        # Use the trainer's tokenized form of `batches`. They are the training data if a strategy asks for that loss.
        prepared = held_out if batches is self._examples.test(ctx) else trainer.train_dataset
        is_packed = getattr(trainer.args, "packing", False)  # a row then holds several examples
        self._evaluated_rows = None if prepared is None or is_packed else length_of(prepared)
        trainer.eval_dataset = prepared  # TRL would prepare an argument once more, and pack packed rows again
        try:
            measured = trainer.evaluate(batches) if prepared is None else trainer.evaluate()
        finally:
            trainer.eval_dataset = held_out
        return {name: value for name, value in measured.items() if not name.endswith(NO_METRICS)}

    def _make_trainer(self, module: torch.nn.Module, ctx: Context) -> Any:
        trainer = self._capture_reference(ctx).make_trainer(
            lambda: self._train(module, self._examples.as_returned(ctx), ctx),
            lambda: self._managed_module(ctx).restore(self._client_token),
        )
        if not isinstance(trainer, Trainer):
            raise Unsuitable(
                f"`trainer` returned {type(trainer).__name__}; return the Trainer, without calling `train`"
            )
        if trainer.model_init is not None or set(module.parameters()).isdisjoint(trainer.model.parameters()):
            raise Unsuitable(
                "the Trainer has a different model; use the model that is passed to `trainer`: Trainer(model, …)"
            )
        if ctx.world_size > 1 and (trainer.args.fsdp or trainer.args.deepspeed):
            raise Unsupported(
                "the Trainer would shard the model itself; remove `fsdp` or `deepspeed` from its "
                'arguments, and write federate(…, parallel="fsdp")'
            )
        return trainer


class ParallelTransformersAdapter(ParallelClient, TransformersAdapter):
    """A client whose `Trainer` runs at several ranks. Each call has a new trainer, but the model is sharded once."""

    def _wrap(self, module: torch.nn.Module, ctx: Context) -> object:
        from torch.distributed.fsdp import FSDPModule, register_fsdp_forward_method

        wrapped = super()._wrap(module, ctx)
        if isinstance(module, FSDPModule):
            setattr(type(module), ALREADY_SHARDED, True)  # FSDP's subclass, since the model's own property is read-only
            if hasattr(module, "generate"):
                register_fsdp_forward_method(module, "generate")
        return wrapped

    def _make_trainer(self, module: torch.nn.Module, ctx: Context) -> Any:
        if ctx.world_size == 1:
            return super()._make_trainer(module, ctx)
        gc.collect()  # frees the last trainer's optimizer and DDP wrapper, which are in reference cycles
        trainer = super()._make_trainer(module, ctx)
        if trainer.args.world_size != ctx.world_size:
            raise Unsupported("the TrainingArguments are not aware of the other ranks; create them inside `trainer`")
        if getattr(module, ALREADY_SHARDED, False):
            if hasattr(trainer, "ref_model"):
                raise Unsupported('a trainer with a reference model is incompatible with FSDP; use parallel="ddp"')
            if trainer.args.save_strategy != "no":
                raise Unsupported('the Trainer cannot save a model that `parallel` shards; set save_strategy="no"')
            trainer._defer_fsdp_gradient_reduction = contextlib.nullcontext  # accumulated gradients stay sharded
        return trainer
