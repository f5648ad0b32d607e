"""Counts the examples in a trainer's data. Their number is the silo's weight in the average."""

import contextlib
import sys
from typing import Any


def count_silo_examples(data: Any, ranks: int) -> int | None:
    """Returns the whole silo's number of examples in a dataset or a DataLoader, or None if that is unknown."""
    torch = sys.modules.get("torch")
    with contextlib.suppress(TypeError, NotImplementedError):  # it has no length
        if not (torch and isinstance(data, torch.utils.data.DataLoader)):
            return len(data)
        is_batched = data.batch_size is not None  # otherwise its own sampler or dataset makes the batches
        if is_batched and ranks > 1:
            # With any other sampler, it is unknown whether the dataset is the rank's part or the whole.
            if isinstance(data.sampler, torch.utils.data.DistributedSampler):
                # Lightning wraps a script's own sampler as this one's dataset, which may then be a subset.
                return min(len(data.dataset), len(data.sampler.dataset))
        elif is_batched:
            # A sampler may draw a subset, or more rows than there are.
            is_stream = isinstance(data.dataset, torch.utils.data.IterableDataset)
            return len(data.dataset) if is_stream else min(len(data.dataset), len(data.sampler))
    return None
