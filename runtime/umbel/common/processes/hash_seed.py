"""Fixes the hash seed of the processes that run user code."""

from collections.abc import Mapping

VARIABLE = "PYTHONHASHSEED"


def with_hash_seed(environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the environment with a fixed hash seed, unless the user has set one.

    The seed decides the order of a set of strings. A split of ``list(set(patient_ids))`` would otherwise change with
    every restart, and mix training and validation data.
    """
    return {**environment, VARIABLE: environment.get(VARIABLE) or "0"}
