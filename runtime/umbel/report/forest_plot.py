"""Draws the gains as a forest plot, for the report and for a paper.

Each metric has its own unit, and so a panel with its own axis. In every panel zero is in the middle, and better is to
the right: the axis of a metric like the loss runs backwards.
"""

from collections.abc import Iterator, Mapping, Sequence

from umbel.aggregation.gains import Gain
from umbel.common.contracts.gain_baselines import name_gain
from umbel.report.charts import nice_ticks
from umbel.report.forest import WIDTH as WIDTH
from umbel.report.forest import Axis, ForestPlot, Row, draw_forest
from umbel.report.gains import ROUNDS, SHORT_NAMES, format_difference, name_metric, select_compared
from umbel.report.records import SiloResults

CAPTION = "Federated model minus baseline: mean over the training silos, with 95 % interval"

GAP = 12  # pixels between panels
LONGEST_NAME = 32  # characters of a silo's name


def draw_gains(gains: Sequence[Gain], by_silo: Mapping[str, SiloResults]) -> ForestPlot:
    """Draws the gains, with one panel for each metric. There are no elements if nothing was compared.

    Args:
        by_silo: The last model's results by silo, if the job publishes them. Each silo then gets a row.
    """
    by_metric: dict[str, list[Gain]] = {}
    for gain in select_compared(gains):
        by_metric.setdefault(gain["metric"], []).append(gain)
    height = 0
    elements = []
    for of_metric in by_metric.values():
        panel = _draw_panel(of_metric, by_silo, height)
        elements += panel.elements
        height += panel.height + GAP
    return ForestPlot(height, elements)


def _list_silo_differences(gain: Gain, by_silo: Mapping[str, SiloResults]) -> dict[str, float]:
    name = name_gain(gain["baseline"], gain["metric"])
    compared = {silo: own for silo, own in by_silo.items() if name in own.baselines}
    return {silo: own.metrics[gain["metric"]] - own.baselines[name] for silo, own in compared.items()}


def _draw_panel(gains: Sequence[Gain], by_silo: Mapping[str, SiloResults], top: int) -> ForestPlot:
    """Draws the gains of one metric."""
    rows = [row for gain in gains for row in _list_rows(gain, _list_silo_differences(gain, by_silo))]
    largest = max(abs(end) for row in rows for end in (row.value, row.low, row.high) if end is not None)
    positive = nice_ticks(0.0, largest or 1.0, wanted=3)[1:]
    ticks = [*(-tick for tick in reversed(positive)), 0.0, *positive]
    direction = gains[0].get("direction", "")
    best = ticks[0] if direction == "Lower" else ticks[-1]
    metric = name_metric(gains[0])
    axis = Axis(
        left=-best,
        right=best,
        ticks=[(tick, _with_minus_signs(f"{tick:g}")) for tick in ticks],
        reference=0.0,
        title=f"Difference in {metric}, federated model minus baseline",
        sides=("baseline better", "federated model better") if direction else None,
    )
    title = f"{metric} ({direction.lower()} is better)" if direction else metric
    return draw_forest(rows, axis, (title, "Difference (95 % interval)", "Silos better"), top=top)


def _list_rows(gain: Gain, differences: Mapping[str, float]) -> Iterator[Row]:
    mean, low, high = (format_difference(gain[name], gain) for name in ("difference", "low", "high"))
    cells = _with_minus_signs(f"{mean} ({low} to {high})"), f"{gain.get('better', '–')} of {gain['silos']}"
    label = ", ".join(filter(None, [SHORT_NAMES[gain["baseline"]], ROUNDS.get(gain["baseline"])]))
    yield Row(f"against {label}", cells, gain["difference"], gain["low"], gain["high"])
    for silo, difference in differences.items():
        name = silo if len(silo) <= LONGEST_NAME else f"{silo[: LONGEST_NAME // 2]}…{silo[-LONGEST_NAME // 2 + 1 :]}"
        yield Row(name, (_with_minus_signs(format_difference(difference, gain)), ""), difference, mark="circle")


def _with_minus_signs(numbers: str) -> str:
    return numbers.replace("-", "\N{MINUS SIGN}")
