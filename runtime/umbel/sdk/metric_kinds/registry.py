"""Finds a kind of metric by the name under which silos send it."""

import functools
import re

from umbel.sdk.metric_kinds.base import MetricKind
from umbel.sdk.metric_kinds.bleu import Bleu
from umbel.sdk.metric_kinds.curves import BinaryCurve, MultiLabelCurve, OneVsRest
from umbel.sdk.metric_kinds.detection import MeanAveragePrecision
from umbel.sdk.metric_kinds.layouts import MaskedLayout
from umbel.sdk.metric_kinds.numbers import (
    R2,
    Concordance,
    ConcordanceDifference,
    Mean,
    Perplexity,
    RatioOfSums,
    Rmse,
    StratifiedAuc,
)
from umbel.sdk.metric_kinds.ratios import ClassRatio, MultiLabelRatio

KINDS: tuple[type[MetricKind], ...] = (
    Mean,
    Perplexity,
    RatioOfSums,
    Rmse,
    R2,
    Concordance,
    ConcordanceDifference,
    StratifiedAuc,
    ClassRatio,
    MultiLabelRatio,
    BinaryCurve,
    OneVsRest,
    MultiLabelCurve,
    MeanAveragePrecision,
    Bleu,
)
PLAIN = ""  # in place of a kind: a plain number, which is averaged over the silos


def find_kind(name: str) -> MetricKind | None:
    try:
        return get_kind(name)
    except ValueError:
        return None


@functools.lru_cache(maxsize=256)
def get_kind(name: str) -> MetricKind:
    """Returns the kind of this name, or raises ValueError."""
    for kind in KINDS:
        if match := re.fullmatch(kind.pattern, name):
            return kind(*match.groups())
    raise ValueError(f"{name} is not a known metric type")


def get_layout(name: str) -> MaskedLayout:
    """Returns the masked layout of a kind or of `PLAIN`, or raises ValueError."""
    return MaskedLayout(exact_numbers=1) if name == PLAIN else get_kind(name).layout
