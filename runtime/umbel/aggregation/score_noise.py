"""Adds noise to the events of score groups, so that subtracting two tables does not reveal a patient's outcome.

The noise follows from a secret and the table's counts. Equal tables share it, so repeating an evaluation gives no
second draw to average. The secret is part of the server's state, which ``spec.continueFrom`` inherits.
"""

import secrets
from collections.abc import Mapping, Sequence
from itertools import accumulate, pairwise
from statistics import NormalDist, fmean
from typing import TYPE_CHECKING, Any

from umbel.aggregation.blur import SECRET_BYTES, draw_uniform
from umbel.common.merging_runs import merge_runs
from umbel.sdk.metric_kinds.base import Details
from umbel.sdk.metric_kinds.intervals import round_to_two_digits
from umbel.sdk.metric_kinds.score_groups import NOISE, SECRET_LOST

if TYPE_CHECKING:  # a client imports this module, and starts without pydantic
    from umbel.job import FederatedJob

DEVIATION = 2
STATE_KEY = "scoreNoise"

Json = Mapping[str, Any]


class ScoreNoise:
    """The protection of one job's score groups.

    Simulations and jobs with ``minExamples: 1`` have exact groups. A pool publishes the groups of every round, so it
    merges small counts instead of adding noise.

    Args:
        saved: The coordinator's saved state, or {} for a new job.
    """

    def __init__(self, job: FederatedJob, saved: Json, *, simulated: bool = False) -> None:
        self._min_examples = job.spec.privacy.min_examples
        self._is_pool = job.spec.pool is not None
        self._has_noise = not (simulated or self._is_pool or self._min_examples == 1)
        # A job without noise passes an inherited secret on, since a later job could evaluate the same model again.
        self._secret = _restore_secret(saved) if self._has_noise or STATE_KEY in saved else None

    def state(self) -> dict[str, str]:
        """Returns what has to be saved before any group is published."""
        return {} if self._secret is None else {STATE_KEY: self._secret.hex()}

    def apply(self, pooled: Mapping[str, Json]) -> dict[str, Json]:
        """Returns each metric's details with its groups as they may be published. Applying it again changes nothing."""
        return {name: self._protect(details) if "groups" in details else details for name, details in pooled.items()}

    def _protect(self, details: Json) -> Json:
        groups = details["groups"]
        if len(groups) == 1 or NOISE in details:
            return details
        if self._is_pool:
            return _merge(details, merge_runs(len(groups), lambda run: not self._has_small_count(groups[run])))
        if not self._has_noise:
            return details
        if not self._secret:
            return _merge(details, [slice(0, len(groups))]) | {SECRET_LOST: True}
        return {**details, "groups": _add_noise(groups, self._secret), NOISE: DEVIATION}

    def _has_small_count(self, groups: Sequence[Sequence[Any]]) -> bool:
        return any(0 < sum(group[label] for group in groups) < self._min_examples for label in (0, 1))


def compute_noise_variance(deviation: float, *, parts: int, groups: int) -> float:
    """Returns the variance of the centered noise, summed over ``parts`` of a table's ``groups``."""
    return deviation**2 * parts * (groups - parts) / groups


def _restore_secret(saved: Json) -> bytes:
    """Returns the saved secret, a new one if none has been used, or b"" if it is lost."""
    if STATE_KEY not in saved:
        return b"" if _has_noisy_groups(saved) else secrets.token_bytes(SECRET_BYTES)
    try:
        secret = bytes.fromhex(saved[STATE_KEY])
    except TypeError, ValueError:
        return b""
    return secret if len(secret) == SECRET_BYTES else b""


def _has_noisy_groups(node: object) -> bool:
    if isinstance(node, Mapping):
        return ("groups" in node and NOISE in node) or any(map(_has_noisy_groups, node.values()))
    return isinstance(node, list | tuple) and any(map(_has_noisy_groups, node))


def _add_noise(groups: Sequence[Sequence[Any]], secret: bytes) -> list[list[Any]]:
    """Returns groups of the same sizes and class totals."""
    table = [[negatives, positives] for negatives, positives, _ in groups]
    uniforms = (draw_uniform(secret, [table, index]) for index in range(len(table)))
    draws = [NormalDist(sigma=DEVIATION).inv_cdf(min(max(uniform, 2**-53), 1 - 2**-53)) for uniform in uniforms]
    center = fmean(draws)
    # Rounding the running sum gives integers that still add up to zero.
    running = map(round, accumulate((draw - center for draw in draws), initial=0.0))
    noise = [after - before for before, after in pairwise(running)]
    events = [positives + added for (_, positives), added in zip(table, noise, strict=True)]
    sizes = [negatives + positives for negatives, positives in table]
    clipped = zip(sizes, _clip(events, sizes), groups, strict=True)
    return [[size - count, count, risk] for size, count, (_, _, risk) in clipped]


def _clip(events: Sequence[int], sizes: Sequence[int]) -> list[int]:
    """Clips each group's events to its size and to zero. What is cut off goes to its neighbors, to keep the total."""
    clipped = list(events)
    excess = 0
    for index in (*range(len(sizes)), *reversed(range(len(sizes)))):
        wanted = clipped[index] + excess
        clipped[index] = min(max(wanted, 0), sizes[index])
        excess = wanted - clipped[index]
    return clipped


def _merge(details: Json, runs: Sequence[slice]) -> Details:
    def join(groups: Sequence[Sequence[Any]]) -> list[Any]:
        negatives, positives, risks = zip(*groups, strict=True)
        sizes = [others + events for others, events in zip(negatives, positives, strict=True)]
        return [sum(negatives), sum(positives), None if None in risks else round_to_two_digits(fmean(risks, sizes))]

    merged = {**details, "groups": [join(details["groups"][run]) for run in runs]}
    if "cutoffs" in details:
        merged["cutoffs"] = [details["cutoffs"][run][-1] for run in runs]
    return merged
