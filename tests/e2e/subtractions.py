"""What a reader can compute from a job's published texts. It takes each number from wherever it appears."""

import contextlib
import itertools
import json
import math
import re
from collections.abc import Iterator, Mapping
from decimal import Decimal
from typing import Any

import numpy as np
import pandas as pd

Texts = Mapping[str, str]

# Not a part of a name, a date or a time.
NUMBER = re.compile(r"(?<![\w.-])(?<!\d:)(?:\d{1,3}(?:,\d{3})+(?![\d.])|\d+(?:\.\d+)?(?:e[-+]\d+)?)(?![\w-]|:\d)")
# These count up while a job runs, so they can pass any integer.
COUNTERS = re.compile(r'"resourceVersion": "\d+"|^(python_|process_|\w*(bytes|seconds|requests)).*', re.MULTILINE)


def list_numbers(texts: Texts) -> set[Decimal]:
    found = {word for text in texts.values() for word in NUMBER.findall(COUNTERS.sub("", text))}
    return {Decimal(word.replace(",", "")) for word in found}


def list_objects(texts: Texts) -> Iterator[dict[str, Any]]:
    """Yields the JSON objects at any depth, of whole texts and of their lines."""
    for text in texts.values():
        for part in {text.strip(), *text.splitlines()}:
            objects: list[dict[str, Any]] = []
            if part.startswith("{"):
                with contextlib.suppress(ValueError):
                    json.loads(part, object_hook=lambda one, objects=objects: objects.append(one) or one)
            yield from objects


def subtract_populations(texts: Texts) -> set[tuple[int, int]]:
    """Returns the patients and events by which any two tables of score groups, or confusion matrices, differ."""
    totals = set()
    for one in list_objects(texts):
        if "groups" in one:
            others, events = np.sum([group[:2] for group in one["groups"]], axis=0).tolist()
            totals.add((others + events, events))
        if "matrix" in one and None not in one["matrix"][1]:
            totals.add((one["total"], sum(one["matrix"][1])))
    return {(more[0] - fewer[0], more[1] - fewer[1]) for fewer, more in itertools.combinations(sorted(totals), 2)}


def subtract_rankings(first: Any, second: Any) -> dict[tuple[int, int], int]:
    """Returns the events between the ranks of neighboring cutoffs, given the groups of two models that rank alike."""
    above = sorted(
        (patients, events)
        for groups in (first, second)
        for patients, events in np.cumsum([(others + events, events) for others, events, _ in groups], axis=0).tolist()
    )
    return {(start, stop): more - fewer for (start, fewer), (stop, more) in itertools.pairwise(above) if start < stop}


def solve_loss(texts: Texts, logits: pd.Series, ill: pd.Series, unknown: pd.Series) -> set[tuple[int, ...]]:
    """Returns the three ill ones among the ``unknown`` patients, if only one triple fits a published log loss.

    The reader knows every score, and the outcomes of all other patients.
    """
    triples = _list_triples(unknown)
    known_sum = np.logaddexp(0, logits).sum() - (logits * ill)[~unknown].sum()
    losses = (known_sum - logits.to_numpy()[triples].sum(axis=1)) / len(logits)
    return {tuple(triples[index].tolist()) for index in _find_unique_fits(texts, losses)}


def solve_first_step(texts: Texts, markers: pd.Series, ill: pd.Series, unknown: pd.Series) -> set[tuple[int, ...]]:
    """Like `solve_loss`, for the norm of a logistic regression's first gradient step from zero, at a rate of 2."""
    triples = _list_triples(unknown)
    slopes = (markers * ill)[~unknown].sum() + markers.to_numpy()[triples].sum(axis=1) - markers.sum() / 2
    norms = 2 * np.hypot(slopes, ill.sum() - len(ill) / 2) / len(ill)
    return {tuple(triples[index].tolist()) for index in _find_unique_fits(texts, norms)}


def _list_triples(unknown: pd.Series) -> np.ndarray:
    return np.array(list(itertools.combinations(np.flatnonzero(unknown), 3)))


def solve_mean_recall(texts: Texts, sizes: pd.Series, events: pd.Series, detected: int) -> set[tuple[int, ...]]:
    """Returns each hospital's detected cases, if only one choice fits a published mean of the hospitals' recalls.

    The reader knows each hospital's size and events, and the total of ``detected`` cases.
    """
    others = np.indices(events.iloc[1:] + 1).reshape(len(events) - 1, -1)
    choices = np.vstack([detected - others.sum(axis=0), others]).T
    choices = choices[(choices[:, 0] >= 0) & (choices[:, 0] <= events.iloc[0])]
    means = choices @ (sizes / events).to_numpy() / sizes.sum()
    return {tuple(choices[index].tolist()) for index in _find_unique_fits(texts, means)}


def _find_unique_fits(texts: Texts, candidates: np.ndarray) -> Iterator[int]:
    """For each published number that is the rounded value of exactly one candidate, yields that one's index."""
    order = np.argsort(candidates)
    ascending = candidates[order]
    for number in list_numbers(texts):
        tolerance = max(0.5 * 10.0 ** int(number.as_tuple().exponent), 1e-11)  # the server sums in fixed point
        start, stop = np.searchsorted(ascending, [float(number) - tolerance, float(number) + tolerance])
        if stop - start == 1:
            yield int(order[start])


def subtract_follow_up(steps: Any) -> float:
    """Returns the days in Table 1 less those in the rate model.

    Each arm's falls follow from the standard errors, and its days in the model from the falls and the rate.
    """
    table, model = steps
    intercept, effect = model["coefficients"]
    falls = intercept["standardError"] ** -2, 1 / (effect["standardError"] ** 2 - intercept["standardError"] ** 2)
    rates = math.exp(intercept["estimate"]), math.exp(intercept["estimate"] + effect["estimate"])
    arms = zip(table["columns"][0]["groups"], falls, rates, strict=True)
    return float(sum(arm["count"] * arm["mean"] - count / rate for arm, count, rate in arms))
