"""Adds a remedy to exceptions of other libraries whose cause is easy to miss in a federated job."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from umbel.errors import described

FEATURES = "`features` of umbel.sklearn.federate is the number of columns of the inputs"
REMEDIES = {  # by a part of the exception's text
    "Expected more than 1 value per channel": "BatchNorm cannot train on a batch of one example; if it is the last "
    "one of an epoch, let the loader leave it out (drop_last=True)",
    "SequentialDataset": "the inputs have another type than the model; give it to umbel.sklearn.federate, as in "
    "dtype=np.float32",
    "'Pipeline' object has no attribute 'partial_fit'": "call `fit`, which continues from the received weights",
    "Unrecognized data type: x=<umbel.": "Keras' `fit` reads no list of batches; let `examples` return a PyDataset or "
    "a DataLoader, or all examples at once",
    "Initialization coef is of shape": FEATURES,
    "features as input": FEATURES,
}


@contextlib.contextmanager
def added() -> Iterator[None]:
    """Adds a note to an exception that leaves this context, if a remedy is known."""
    try:
        yield
    except Exception as error:
        for remedy in {remedy for part, remedy in REMEDIES.items() if part in described(error)}:
            error.add_note(remedy)
        raise
