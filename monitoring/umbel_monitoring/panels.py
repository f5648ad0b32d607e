"""Kinds of panels, with what all panels of a kind have in common."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, Protocol, Self

from grafana_foundation_sdk.builders import common, dashboard, prometheus, stat, statetimeline, table, timeseries, trend
from grafana_foundation_sdk.models import common as common_models
from grafana_foundation_sdk.models import dashboard as models
from grafana_foundation_sdk.models.prometheus import PromQueryFormat

SOURCE = common_models.DataSourceRef(type_val="prometheus", uid="${datasource}")
GOOD = "green"
SOON = "orange"
BAD = "red"
COLORS = {  # these names have the same color in every graph
    **dict.fromkeys(("full", "committed", "Ready", "connected", "Complete", "accepted", "Running"), GOOD),
    **dict.fromkeys(("partial", "declined", "Progressing", "Finished"), "blue"),
    **dict.fromkeys(("timed_out", "absent", "Suspended", "refused", "NotAccepted"), SOON),
    **dict.fromkeys(("lost", "abandoned", "Unknown", "Failed", "unidentified", "Failing"), BAD),
    "Waiting": "purple",
}
COLORED = ("{{outcome}}", "{{state}}", "{{stage}}")  # the legends that can be such a name
COLUMNS = 24  # the width of Grafana's grid
# See `curve`.
POINT = "point"
LINE = "line"
ROUND = "round"

Panel = timeseries.Panel | stat.Panel | table.Panel | statetimeline.Panel | trend.Panel
Step = tuple[float | None, str]  # a threshold and the color above it; None for the base colour


@dataclass(frozen=True)
class Query:
    """A PromQL query. ``legend`` has Grafana's format, in which ``{{label}}`` stands for the label's value."""

    expr: str
    legend: str = ""


class _Common(Protocol):
    def title(self, title: str) -> Self: ...
    def description(self, description: str) -> Self: ...
    def datasource(self, datasource: common_models.DataSourceRef) -> Self: ...
    def unit(self, unit: str) -> Self: ...
    def span(self, w: int) -> Self: ...
    def height(self, h: int) -> Self: ...


def _headed[P: _Common](panel: P, title: str, description: str, unit: str, width: int, height: int) -> P:
    return panel.title(title).description(description).datasource(SOURCE).unit(unit).span(width).height(height)


def _targets(queries: Sequence[Query], *, instant: bool = False) -> list[Any]:
    made = []
    for letter, query in zip("ABCDEFGHIJ", queries, strict=False):
        target = prometheus.Dataquery().ref_id(letter).expr(query.expr).datasource(SOURCE)
        if query.legend:
            target = target.legend_format(query.legend)
        made.append(target.instant() if instant else target.range())
    return made


def _thresholds(steps: Sequence[Step]) -> dashboard.ThresholdsConfig:
    found = [models.Threshold(value=value, color=color) for value, color in steps]
    return dashboard.ThresholdsConfig().mode(models.ThresholdsMode.ABSOLUTE).steps(found)


def graph(
    title: str,
    description: str,
    unit: str,
    *queries: Query,
    stacked: bool = False,
    minimum: float | None = 0,
    steps: Sequence[Step] = (),
    width: int = 8,
    link: dashboard.DashboardLink | None = None,
) -> timeseries.Panel:
    """Returns a graph over time. ``stacked`` draws stacked bars. ``steps`` are thresholds, drawn as dashed lines."""
    panel = _headed(timeseries.Panel(), title, description, unit, width, 8).targets(_targets(queries))
    panel = panel.legend(_legend()).tooltip(_tooltip())
    panel = panel.show_points(common_models.VisibilityMode.AUTO).fill_opacity(8)  # a lone sample has no line
    if minimum is not None:
        panel = panel.min(minimum)
    if stacked:
        normal = common.StackingConfig().mode(common_models.StackingMode.NORMAL)
        panel = panel.draw_style(common_models.GraphDrawStyle.BARS).stacking(normal).fill_opacity(80)
    if steps:
        lines = common.GraphThresholdsStyleConfig().mode(common_models.GraphThresholdsStyleMode.DASHED)
        panel = panel.thresholds(_thresholds(steps)).thresholds_style(lines)
    if any(query.legend in COLORED for query in queries):
        for name, color in COLORS.items():
            panel = panel.override_by_name(name, [_color(color)])
    return panel.data_links([link]) if link is not None else panel


def curve(title: str, description: str, expr: str) -> trend.Panel:
    """Returns a graph over rounds. Each series of ``expr`` is one cell of a table: the label `POINT` names its row,
    and the label `LINE` its column. The column `ROUND` is the x axis, and every other column is a line.

    Without its x axis, Grafana shows an error in place of the text for no data. So a row stands in for an empty result,
    and is filtered out once it has made that column.
    """
    stand_in = f'label_replace(label_replace(vector(-1), "{POINT}", "none", "", ""), "{LINE}", "{ROUND}", "", "")'
    (target,) = _targets([Query(f"{expr} or on () {stand_in}")], instant=True)
    panel = _headed(trend.Panel(), title, description, "short", 8, 8).targets([target.format(PromQueryFormat.TABLE)])
    matrix = {"rowField": POINT, "columnField": LINE, "valueField": "Value", "emptyValue": "null"}
    negative = {"fieldName": ROUND, "config": {"id": "lower", "options": {"value": 0}}}
    real = {"type": "exclude", "match": "any", "filters": [negative]}
    order = {"sort": [{"field": ROUND}]}
    for name, options in (("groupingToMatrix", matrix), ("filterByValue", real), ("sortBy", order)):
        panel = panel.with_transformation(models.DataTransformerConfig(id_val=name, options=options))
    panel = panel.x_field(ROUND).legend(_legend()).tooltip(_tooltip()).no_value("None released")
    return panel.show_points(common_models.VisibilityMode.ALWAYS).span_nulls(True)  # not every round is evaluated


def _legend() -> common.VizLegendOptions:
    return common.VizLegendOptions().show_legend(True).placement(common_models.LegendPlacement.BOTTOM)


def _tooltip() -> common.VizTooltipOptions:
    return common.VizTooltipOptions().mode(common_models.TooltipDisplayMode.MULTI)


def _color(name: str) -> models.DynamicConfigValue:
    return models.DynamicConfigValue(id_val="color", value={"mode": "fixed", "fixedColor": name})


def number(
    title: str,
    description: str,
    unit: str,
    *queries: Query,
    steps: Sequence[Step] = ((None, "text"),),
    text: Literal["auto", "name", "value_and_name"] = "auto",
    words: Mapping[int, str] | None = None,
    width: int = 4,
    height: int = 4,
) -> stat.Panel:
    """Returns a panel that shows the latest value in large type. ``text``: whether it shows the legend instead, or
    both; with "auto", only several values have their legends. ``words`` replace certain values."""
    mode = common_models.BigValueTextMode(text)
    latest = common.ReduceDataOptions().calcs(["lastNotNull"]).values(False)
    panel = _headed(stat.Panel(), title, description, unit, width, height).targets(_targets(queries, instant=True))
    if words:
        texts = {str(value): models.ValueMappingResult(text=word) for value, word in words.items()}
        panel = panel.mappings([models.ValueMap(options=texts)])
    panel = panel.reduce_options(latest).text_mode(mode).graph_mode(common_models.BigValueGraphMode.NONE)
    return panel.thresholds(_thresholds(steps)).color_mode(common_models.BigValueColorMode.VALUE)


def states(
    title: str, description: str, query: Query, mapping: dict[str, tuple[str, str]], width: int = 24
) -> statetimeline.Panel:
    """Returns a timeline of states. ``mapping`` gives the text and the color of each value."""
    panel = _headed(statetimeline.Panel(), title, description, "none", width, 7).targets(_targets([query]))
    texts = {value: models.ValueMappingResult(text=text, color=color) for value, (text, color) in mapping.items()}
    # In Grafana's default mode the timeline merges values by thresholds, and ignores the mapping.
    panel = panel.color_scheme(dashboard.FieldColor().mode(models.FieldColorModeId.FIXED).fixed_color("text"))
    return panel.mappings([models.ValueMap(options=texts)]).show_value(common_models.VisibilityMode.NEVER)


@dataclass(frozen=True)
class Column:
    """A column of a table. ``name`` is its heading; if that is empty, only the query's labels are shown."""

    name: str
    expr: str
    unit: str = "none"
    steps: Sequence[Step] = ()
    decimals: int | None = None


def rows(
    title: str,
    description: str,
    keys: dict[str, str],
    columns: Sequence[Column],
    link: dashboard.DashboardLink | None = None,
    leads: str = "",
) -> table.Panel:
    """Returns a table with one row for each combination of labels. ``keys`` maps these labels to their headings.
    ``leads`` is the label whose cells carry the link."""
    panel = _headed(table.Panel(), title, description, "none", COLUMNS, 9)
    targets = _targets([Query(column.expr) for column in columns], instant=True)
    panel = panel.targets([target.format(PromQueryFormat.TABLE) for target in targets])
    values = {f"Value #{letter}": column for letter, column in zip("ABCDEFGHIJ", columns, strict=False)}
    order = [*keys, *values]
    organise = {
        "excludeByName": {"Time": True, **{name: True for name, column in values.items() if not column.name}},
        "indexByName": {name: index for index, name in enumerate(order)},
        "renameByName": {**keys, **{name: column.name for name, column in values.items() if column.name}},
    }
    panel = panel.with_transformation(models.DataTransformerConfig(id_val="merge", options={}))
    panel = panel.with_transformation(models.DataTransformerConfig(id_val="organize", options=organise))
    for column in filter(lambda column: column.name, columns):
        panel = panel.override_by_name(column.name, _properties(column))
    if link is None:
        return panel
    return panel.override_by_name(keys[leads], [models.DynamicConfigValue(id_val="links", value=[link.build()])])


def _properties(column: Column) -> list[models.DynamicConfigValue]:
    found = [models.DynamicConfigValue(id_val="unit", value=column.unit)]
    if column.decimals is not None:
        found.append(models.DynamicConfigValue(id_val="decimals", value=column.decimals))
    if column.steps:
        found.append(models.DynamicConfigValue(id_val="thresholds", value=_thresholds(column.steps).build()))
        found.append(models.DynamicConfigValue(id_val="custom.cellOptions", value={"type": "color-text"}))
    return found
