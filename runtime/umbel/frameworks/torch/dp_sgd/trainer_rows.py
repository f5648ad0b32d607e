"""Lets a `Trainer` of Hugging Face evaluate one held-out example at a time.

The rows are those of the trainer's own held-out data, which it may have tokenized. So `evaluate_per_example` splits an
array of row indices, and the trainer gets the rows at these indices.
"""

import contextlib
import copy
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

import numpy as np
from torch.utils import data

from umbel.frameworks.common.by_example.counting import evaluate_per_example
from umbel.frameworks.common.dp_sgd_refusals import refusal
from umbel.privacy.counts import Ranges
from umbel.sdk.loaders import length_of

NO_ROWS = (
    "it lets the Trainer evaluate one example at a time, and cannot split {found} into examples; pass the Trainer a "
    "single `eval_dataset` with one row per example, and do not pack it"
)
# Each example gets a loader of its own. That would drop its only batch, or start new workers for it.
LOADER_SETTINGS = {
    "dataloader_drop_last": False,
    "dataloader_num_workers": 0,
    "dataloader_persistent_workers": False,
    "dataloader_prefetch_factor": None,
}


def evaluate_rows(
    trainer: Any,
    held_out: Any,
    wanted: Ranges,
    evaluate: Callable[[], Any] | None = None,
    *,
    collates_once: bool = False,
) -> Mapping[str, float]:
    """Returns the bounded metrics. Raises Unsupported.

    Args:
        held_out: The rows, if the trainer has none of its own.
        evaluate: The trainer's own method, if it has been replaced.
        collates_once: Whether the copies of an example are equal batches of one row. The model has to accept these.
    """
    rows = held_out if trainer.eval_dataset is None else trainer.eval_dataset
    # TRL's packing joins several examples in one row.
    is_packed = getattr(trainer.args, "eval_packing", None)
    if is_packed is None:
        is_packed = getattr(trainer.args, "packing", False)
    if is_packed:
        raise refusal(NO_ROWS, "packed rows")
    count = None if isinstance(rows, Mapping | data.IterableDataset) else length_of(rows)
    if count is None:
        raise refusal(NO_ROWS, f"a {type(rows).__name__}")
    evaluate_indices = partial(_evaluate, trainer, evaluate or trainer.evaluate, rows)
    if collates_once:
        evaluate_indices = partial(_evaluate_equal_batches, trainer, evaluate_indices, {})
    with without_callbacks(trainer), _setting(trainer.args, **LOADER_SETTINGS):
        return evaluate_per_example(evaluate_indices, np.arange(count), wanted)


@contextlib.contextmanager
def without_callbacks(trainer: Any) -> Iterator[None]:
    """Keeps results from the trainer's history, and from its callbacks, which would print or upload them."""
    handler, state = trainer.callback_handler, trainer.state
    saved = handler.callbacks, state.log_history
    handler.callbacks, state.log_history = [], []
    try:
        yield
    finally:
        handler.callbacks, state.log_history = saved


def _evaluate(trainer: Any, evaluate: Callable[[], Any], rows: Any, indices: Any) -> Any:
    with _setting(trainer, eval_dataset=data.Subset(rows, [int(index) for index in indices])):
        return evaluate()


def _evaluate_equal_batches(trainer: Any, evaluate: Callable[[Any], Any], last: dict[int, Any], indices: Any) -> Any:
    """A collator that masks tokens at random would give each copy another loss, which then looks like no mean.

    Args:
        last: The batch of the last example, by its index.
    """
    if len(set(indices)) != 1:
        return evaluate(indices)
    index, collate = int(indices[0]), trainer.data_collator

    def collate_once(rows: list[Any]) -> Any:
        if index not in last:
            last.clear()
            last[index] = collate(rows)
        return copy.deepcopy(last[index])

    with _setting(trainer, data_collator=collate_once), _setting(trainer.args, per_device_eval_batch_size=1):
        return evaluate(indices)


@contextlib.contextmanager
def _setting(owner: Any, **values: Any) -> Iterator[None]:
    saved = {name: getattr(owner, name) for name in values}
    try:
        for name, value in values.items():
            setattr(owner, name, value)
        yield
    finally:
        for name, value in saved.items():
            setattr(owner, name, value)
