"""Prints one client's CPU seconds in the first three stages of Flower's SecAgg+, with its default ranges.

masks.py starts it as ``flower_masks.py CLIENTS MEGABYTES``, since Flower needs other versions of some packages.
"""

import importlib
import sys
import time
from collections.abc import Callable
from typing import Any

import numpy as np

mod = importlib.import_module("flwr.client.mod.secure_aggregation.secaggplus_mod")
common = importlib.import_module("flwr.common")


def seconds(count: int, megabytes: int) -> float:
    states, key, spent = [mod.SecAggPlusState(nid=number) for number in range(count)], mod.Key, [0.0] * count

    def timed(stage: Callable[..., Any], state: Any, *arguments: Any) -> Any:
        began = time.process_time()
        result = stage(state, *arguments)
        spent[state.nid] += time.process_time() - began
        return result

    sizes = {key.SAMPLE_NUMBER: count, key.SHARE_NUMBER: count, key.THRESHOLD: -(-2 * count // 3)}
    ranges = {key.CLIPPING_RANGE: 8.0, key.TARGET_RANGE: 2**22, key.MOD_RANGE: 2**32, key.MAX_WEIGHT: 1000.0}
    public = {str(it.nid): list(timed(mod._setup, it, sizes | ranges).values()) for it in states}
    sealed = [timed(mod._share_keys, it, public) for it in states][1:]
    mine = [it[key.CIPHERTEXT_LIST][it[key.DESTINATION_LIST].index(0)] for it in sealed]
    model = common.ndarrays_to_parameters([np.random.default_rng(0).random(megabytes * 250_000, np.float32)])
    shares = {key.CIPHERTEXT_LIST: mine, key.SOURCE_LIST: list(range(1, count))}
    timed(mod._collect_masked_vectors, states[0], shares, 100, model)
    return spent[0]


if __name__ == "__main__":
    print(seconds(*map(int, sys.argv[1:])))
