"""Hooks a Hugging Face `Trainer` into a round: counts its steps, stops it at the deadline, and varies its shuffle."""

import contextlib
import functools
from collections.abc import Iterator
from typing import Any

from torch.utils.data import IterableDataset
from transformers.trainer import Trainer
from transformers.trainer_callback import TrainerCallback
from transformers.trainer_utils import set_seed

from umbel.frameworks.common import trainers
from umbel.frameworks.inferred.trainer_state import note_kept
from umbel.frameworks.inferred.transformers.trainer_callbacks import own_callbacks
from umbel.sdk.batches import unwrapped
from umbel.sdk.context import Context, call_of
from umbel.sdk.loaders import length_of, may_be_ordered
from umbel.sdk.seeding import mix_secret
from umbel.sdk.step_counter import SAME_ROWS, StepCounter

# accelerate shuffles by seed + epoch, so seeds that are close together would repeat each other's orders.
STEP_STRIDE = 1_009
ROUND_STRIDE = 1_000_003
JOB_STRIDE = 2_654_435_761


class DeadlineCallback(TrainerCallback):  # type: ignore[misc]
    """Counts a trainer's steps, and stops the trainer when the round is about to close.

    Args:
        may_stop_early: Whether another callback may end the training before ``max_steps``. The planned number of steps
            is then only an upper bound, so the server must not use it to rescale a partial update.
    """

    def __init__(self, counter: StepCounter, *, may_stop_early: bool) -> None:
        self._counter = counter
        self._may_stop_early = may_stop_early

    def on_train_begin(self, args: Any, state: Any, control: Any, train_dataloader: Any = None, **_: Any) -> None:
        self._counter.delegate(max(0, state.max_steps - state.global_step), certain=not self._may_stop_early)
        if _repeats_rows(train_dataloader, state.max_steps * args.gradient_accumulation_steps):
            self._counter.report.add(SAME_ROWS)

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        if self._counter.trainer_step(last=control.should_training_stop):
            control.should_training_stop = True


def _repeats_rows(loader: Any, batches: int) -> bool:
    """Returns whether reading only ``batches`` batches from the loader would skip the same rows in every round."""
    if isinstance(getattr(loader, "dataset", None), IterableDataset) or batches >= (length_of(loader) or 0):
        return False
    while (inner := getattr(loader, "batch_sampler", None)) is not None:  # accelerate wraps it
        loader = inner
    return hasattr(loader, "sampler") and may_be_ordered(loader)


@contextlib.contextmanager
def attached(ctx: Context) -> Iterator[None]:
    """Hooks into every `Trainer` that trains inside this block.

    The user's code creates the trainer, and transformers has no global registry of callbacks. So `Trainer.train` is
    wrapped until the block ends.
    """
    original = Trainer.train

    @functools.wraps(original)
    def train(trainer: Any, *args: Any, **kwargs: Any) -> Any:
        trainers.delegate_steps(call_of(ctx).counter)
        trainer.train_dataset = unwrapped(trainer.train_dataset)
        # A streaming dataset restarts in each round, so `max_steps` reads the same first rows every time.
        if isinstance(trainer.train_dataset, IterableDataset) and trainer.args.max_steps > 0 and ctx.round > 1:
            call_of(ctx).report.add(SAME_ROWS)
        # `umbel.transformers.federate` patches `on_train_end`, and carries the callbacks' state between rounds itself.
        is_federated = "on_train_end" in vars(trainer.callback_handler)
        if not is_federated:
            note_kept(own_callbacks(trainer), ctx)
        stops_early = trainers.stops_early(trainer.callback_handler.callbacks, call_of(ctx).counter)
        deadline = DeadlineCallback(call_of(ctx).counter, may_stop_early=stops_early)
        trainer.add_callback(deadline)
        try:
            with _shift_seeds(trainer, ctx):
                return original(trainer, *args, **kwargs)
        finally:
            trainer.remove_callback(deadline)

    Trainer.train = train
    try:
        yield
    finally:
        Trainer.train = original


@contextlib.contextmanager
def _shift_seeds(trainer: Any, ctx: Context) -> Iterator[None]:
    """Offsets the trainer's seeds inside this block, so that each round shuffles differently.

    The offset is 0 in the first round of a job with `seed: 0`, which therefore trains exactly like the original script.
    """
    shift = ctx.seed * JOB_STRIDE + trainers.rounds_before(ctx) * ROUND_STRIDE + call_of(ctx).counter.done * STEP_STRIDE
    fields = [(trainer.args, "seed"), (trainer.args, "data_seed"), (trainer.accelerator.dataloader_config, "data_seed")]
    seeds = [(owner, name, seed) for owner, name in fields if (seed := getattr(owner, name, None)) is not None]
    for owner, name, seed in seeds:
        setattr(owner, name, (seed + shift) % 2**32)
    set_seed(trainer.args.seed)
    mix_secret(call_of(ctx).secret)
    try:
        yield
    finally:
        for owner, name, seed in seeds:
            setattr(owner, name, seed)
