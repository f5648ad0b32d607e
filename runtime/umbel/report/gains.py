"""The gains of ``spec.results.compareWith``, as sentences, as a table, and with the notes that a reader needs."""

import math
from collections.abc import Mapping, Sequence
from typing import Any

from umbel.aggregation.gains import Gain
from umbel.common.contracts.gain_baselines import ALONE, BEST_ALONE, INITIAL
from umbel.provenance.origin import SIMULATION

TITLE = "Gain from federated training"
METHOD = (
    "Each silo compared the last model with the baseline on its own held-out examples. Each difference is the "
    "unweighted mean over the training silos, with a paired t interval. Pooled metrics weight the silos by size, so "
    "a pooled metric minus a difference is not the baseline's value. Values are clipped to the range in "
    "spec.metrics. Improvements are counted only if the job specifies whether higher or lower values are better."
)
BLURRED = (
    "Umbel multiplies each silo's difference by a secret random factor between 0.95 and 1.05, which hides that silo's "
    "value and has no bias."
)
NOT_BLURRED = (
    "Umbel 0.7 computed these gains without blurring, so their digits can reveal each silo's value. Repeat the job "
    "with a newer release before you publish them."
)
MEANINGS = {
    ALONE: (
        "Alone is the last-round model that each silo trained on its own data only. If that model overfits, the gain "
        "is overstated."
    ),
    BEST_ALONE: (
        "BestAlone is, for each metric, the best value that each silo reached in any evaluated round of training on "
        "its own data only. That round is chosen on the held-out examples, which favors training alone."
    ),
    INITIAL: "Initial is the model that the job started from.",
}
SHORT_NAMES = {ALONE: "training alone", BEST_ALONE: "training alone", INITIAL: "the initial model"}
ROUNDS = {ALONE: "last round", BEST_ALONE: "best round"}
ABBREVIATIONS = ("auc", "rmse")


def gains_in(record: Mapping[str, Any] | None) -> list[Gain]:
    """Returns the gains in a model's record. Only the last model of a Complete job has any."""
    return list((record or {}).get("gains", ()))


def select_compared(gains: Sequence[Gain]) -> list[Gain]:
    return [gain for gain in gains if "reason" not in gain]


def describe_gains(gains: Sequence[Gain]) -> list[str]:
    """Returns a sentence for each gain, and then one for each reason why others are missing."""
    missing: dict[tuple[str, str], list[str]] = {}
    for gain in gains:
        if "reason" in gain:
            missing.setdefault((gain["baseline"], gain["reason"]), []).append(name_metric(gain))
    excuses = [
        f"no comparison of {', '.join(metrics)} with {_name_baseline(baseline)}: {reason}"
        for (baseline, reason), metrics in missing.items()
    ]
    return [*map(_describe_gain, select_compared(gains)), *excuses]


def gain_lines(gains: Sequence[Gain]) -> list[str]:
    return [f"gain    {sentence}" for sentence in describe_gains(gains)]


def explain_gains(gains: Sequence[Gain], model_record: Mapping[str, Any] | None) -> list[str]:
    """Returns a note on the method, and one on each baseline. A comparison of simulations has no ``model_record``."""
    method = f"{METHOD} {_explain_blur(model_record)}".rstrip()
    return [method, *dict.fromkeys(MEANINGS[gain["baseline"]] for gain in select_compared(gains))]


def _explain_blur(model_record: Mapping[str, Any] | None) -> str:
    """Says whether the gains were blurred; "" if the job does not hide the silos' values."""
    if model_record is None or model_record["madeBy"] == SIMULATION:
        return ""
    if model_record["manifest"]["spec"].get("results", {}).get("bySilo"):
        return ""
    # The gains come from the last evaluation. Releases before 0.7 had none.
    return NOT_BLURRED if model_record["releases"][-1].startswith("0.7.") else BLURRED


def _describe_gain(gain: Gain) -> str:
    """The interval has the signs of the table and the figure. So only "above" and a higher value that is "better" need
    not repeat the difference with its sign."""
    difference, low, high = (format_difference(gain[name], gain) for name in ("difference", "low", "high"))
    is_higher = gain["difference"] > 0
    if "direction" in gain:
        relation = "better than" if is_higher == (gain["direction"] == "Higher") else "worse than"
    else:
        relation = "above" if is_higher else "below"
    interval = f"95 % interval {low} to {high}"
    if gain["difference"] and not (is_higher and relation != "worse than"):
        interval = f"difference {difference}, {interval}"
    size = f"{format_difference(abs(gain['difference']), gain)} {relation}" if gain["difference"] else "equal to"
    baseline = _name_baseline(gain["baseline"])
    return f"{name_metric(gain)} {size} {baseline} ({interval}); {_count_silos(gain)} training silos"


def _name_baseline(baseline: str) -> str:
    return f"{SHORT_NAMES[baseline]} in its {ROUNDS[baseline]}" if baseline in ROUNDS else SHORT_NAMES[baseline]


def _count_silos(gain: Gain) -> str:
    return f"better in {gain['better']} of {gain['silos']}" if "better" in gain else f"over {gain['silos']}"


def name_metric(gain: Gain) -> str:
    name: str = gain["metric"]
    return name.upper() if name in ABBREVIATIONS else name


def format_difference(value: float, gain: Gain) -> str:
    """Rounds to the second digit of the interval's half width."""
    half_width = (gain["high"] - gain["low"]) / 2
    if not 1e-6 < half_width < 1e9:
        return f"{value:.3g}"
    return f"{value:.{max(0, 1 - math.floor(math.log10(half_width)))}f}"


def tabulate_gains(gains: Sequence[Gain]) -> list[list[str]]:
    """Returns the titles, and a row for each gain."""
    rows = [["metric", "baseline", "difference", "95 % from", "95 % to", "silos", "better in"]]
    for gain in select_compared(gains):
        numbers = (f"{gain[name]:.4g}" for name in ("difference", "low", "high"))
        counts = (str(gain["silos"]), str(gain.get("better", "")))
        # Programs find the rows of Alone by its short name.
        baseline = SHORT_NAMES[ALONE] if gain["baseline"] == ALONE else _name_baseline(gain["baseline"])
        rows.append([name_metric(gain), baseline, *numbers, *counts])
    return rows
