"""Imports a job's program."""

import random
from collections.abc import Iterable
from typing import cast

import numpy as np

from umbel.client.loader import LoadError, load_object
from umbel.sdk.questions import Program


def load_program(reference: str, paths: Iterable[str], seed: int) -> Program:
    """Imports the program, and seeds the global generators so that it asks the same questions after a restart.

    Raises:
        LoadError: The reference cannot be imported, or is not callable.
    """
    found = load_object(reference, paths, field="spec.app.program")
    if not callable(found):
        raise LoadError(
            f"{reference} is not a function; define it as `def program(silos, ctx)`", field="spec.app.program"
        )
    random.seed(seed)
    np.random.seed(seed)
    return cast(Program, found)
