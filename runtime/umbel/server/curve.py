"""The learning curve of a job: the released metrics of a bounded number of rounds, spread over the whole job.

The rounds so far are divided into spans of equal length, and one round of each span is kept. When the job grows, the
spans double. Every point has the values of one real round; nothing is averaged.
"""

from collections.abc import Iterable, Mapping
from typing import Any

SPANS = 32
MOST_POINTS = SPANS + 1  # the first round with values is always kept
PHASES = ("train", "evaluate")

Point = dict[str, Any]
"""``round``, and under ``train`` and ``evaluate`` the values by name. A phase without values is left out."""


def extended(curve: Iterable[Point], record: Mapping[str, Any]) -> tuple[Point, ...]:
    """Returns the curve with the values of a released round added.

    A restarted server may release a round's evaluation in a second record, which then completes the round's point. A
    server that fell back to an older checkpoint trains rounds again, so their earlier points are dropped.

    Args:
        record: The round's record, as in history.jsonl.
    """
    values = {phase: dict(record[phase]) for phase in PHASES if record.get(phase)}
    if not values:
        return tuple(curve)
    number = record["round"]
    points = {point["round"]: point for point in curve if point["round"] <= number}
    earlier = {} if "train" in values else points.get(number, {})
    points[number] = {**earlier, "round": number, **values}
    return _thinned(list(points.values()))


def curve_of(records: Iterable[Mapping[str, Any]]) -> tuple[Point, ...]:
    """Returns the curve of these records, which are in the order of their release."""
    curve: tuple[Point, ...] = ()
    for record in records:
        curve = extended(curve, record)
    return curve


def _thinned(points: list[Point]) -> tuple[Point, ...]:
    """Keeps the last evaluated round of each span, or its last round if none was evaluated."""
    length = 1
    while points[-1]["round"] > length * SPANS:
        length *= 2
    kept: dict[int, Point] = {}
    for point in points[1:]:
        span = (point["round"] - 1) // length
        if "evaluate" in point or "evaluate" not in kept.get(span, {}):
            kept[span] = point
    return (points[0], *kept.values())
