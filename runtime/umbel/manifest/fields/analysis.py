"""``spec.analysis``: the columns of the silos' tables, and the steps that are computed from them.

`umbel.manifest.checks.analysis` checks that these fields fit together.
"""

import contextlib
import math
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Annotated, Any, Literal

from pydantic import Field, PlainValidator
from pydantic_core import PydanticCustomError

from umbel.manifest.errors import kind, shown
from umbel.manifest.expressions import EarlierResult, columns_in, parse_expression, results_in
from umbel.manifest.fields.scalars import Flag, Integer, Part, PartWithUnset, Real, ShortKey, stays_unset, tidy
from umbel.manifest.formula import NotationError, parse_factor, parse_formula

MAX_COLUMNS = 256
MAX_LEVELS = 64
MAX_STEPS = 32
MAX_BINS = 256
MAX_CROSSTABS = 16
MAX_TEXT = 128  # characters of a level, a label or a column's name in a file
OTHER = "other"


def _level(value: Any) -> Any:
    if isinstance(value, bool):
        words = f"{shown(value)} is a boolean, as are yes, no, on and off in YAML", "put it in quotes"
    elif not isinstance(value, int | float | str):
        words = f"is {kind(value)}", "write a number, or text in quotes"
    elif isinstance(value, str):
        if len(value) <= MAX_TEXT:
            return value
        words = f"has {len(value)} characters", f"use at most {MAX_TEXT}"
    elif abs(value) <= 2**53 and math.isfinite(value):
        return tidy(float(value))
    else:
        words = f"{shown(value)} is not a number of at most 15 digits", "put it in quotes"
    raise PydanticCustomError("umbel", "{fault}; {remedy}", {"fault": words[0], "remedy": words[1]})


Level = Annotated[Any, PlainValidator(_level, json_schema_input_type=int | float | str)]  # 1.0 becomes 1
Words = Annotated[str, Field(strict=True, min_length=1, max_length=MAX_TEXT)]
Notation = Annotated[str, Field(strict=True, min_length=1, max_length=2048)]


def level_names(
    levels: Sequence[Any], other: bool, above: float | None, cuts: Sequence[float], labels: Sequence[Any]
) -> tuple[Any, ...]:
    """Returns the name of each group that a column's fields define, in order. Groups with one name are one level."""
    if labels:
        levels = labels
    elif above is not None:
        levels = (0, 1)
    elif cuts:
        edges = [f"{cut:.15g}" for cut in cuts]
        levels = (f"<{edges[0]}", *(f"{low} to <{high}" for low, high in pairwise(edges)), f">={edges[-1]}")
    return (*levels, OTHER) if other and levels else tuple(levels)


class Column(Part):
    """A column of numbers, of categories (with `levels`, `above` or `cuts`), or of dates."""

    from_: Words | None = Field(default=None, alias="from", description="Its name in the tables. Default: its key.")
    label: Words | None = Field(default=None, description="What the report calls it. Default: its key.")
    levels: tuple[Level, ...] = Field(
        default=(),
        max_length=MAX_LEVELS,
        description="Its categories, as numbers or text. The first is the reference in a model.",
    )
    other: Flag = Field(default=False, description="Count values that are not among the levels as the level `other`.")
    missing: tuple[Level, ...] = Field(
        default=(), max_length=16, description="Further values that mean that the value is missing, like 0 or -9."
    )
    above: Real | None = Field(default=None, description="Turns numbers into the levels 0 and 1: 1 if above this.")
    # These default to None, which is left out of the JSON, so that stored approvals keep their bytes.
    cuts: tuple[Real, ...] | None = Field(
        default=None,
        min_length=1,
        max_length=MAX_LEVELS - 1,
        description="Turns numbers into groups, which begin at these values: [50, 65] gives <50, 50 to <65 and >=65.",
    )
    labels: tuple[Level, ...] | None = Field(
        default=None,
        min_length=1,
        max_length=MAX_LEVELS,
        description="A new name for each of the levels or groups, in order. Those with the same name are merged.",
    )
    date: Flag | None = Field(default=None, description="The column holds dates, for use in `compute` and `where`.")
    compute: Notation | None = Field(
        default=None, description="Computes the column from other declared columns, like weight / height^2."
    )

    @property
    def categories(self) -> tuple[float | str, ...]:
        """All levels in the order of their indices. Empty for a column of numbers or dates."""
        names = level_names(self.levels, self.other, self.above, self.cuts or (), self.labels or ())
        return tuple(dict.fromkeys(names))

    @property
    def has_indicators(self) -> bool:
        """Whether trees get one feature for each level. A column with only `above` is one feature of 0 and 1."""
        return bool(self.levels or self.cuts or self.labels)

    @property
    def inputs(self) -> tuple[str, ...]:
        """The columns that `compute` names. Empty if it cannot be parsed, which the checks report."""
        with contextlib.suppress(NotationError):
            return tuple(columns_in(parse_expression(self.compute))) if self.compute else ()
        return ()

    @property
    def results(self) -> tuple[EarlierResult, ...]:
        """The results of steps that `compute` names. Empty if it cannot be parsed."""
        with contextlib.suppress(NotationError):
            return tuple(dict.fromkeys(results_in(parse_expression(self.compute)))) if self.compute else ()
        return ()


class _Rows(Part):
    """The fields that all steps share: a title, and a filter for the rows."""

    title: Words | None = Field(default=None, description="The heading of the result.")
    where: Notation | None = Field(default=None, description="The rows to use, like age >= 50 and sex == 'female'.")


class Crosstab(Part):
    """Counts by the levels of two columns."""

    rows: ShortKey = Field(description="The column whose levels are the rows.")
    columns: ShortKey = Field(description="The column whose levels are the columns.")


class Describe(_Rows):
    """Counts, missing values, means, standard deviations, percentiles and histograms."""

    name: ShortKey | None = Field(
        default=None, description="Lets `compute` use this step's results, as mean(name, column) and sd(name, column)."
    )
    columns: tuple[ShortKey, ...] = Field(
        default=(),
        max_length=MAX_COLUMNS,
        description="Default: all columns except dates and those that use a step's result.",
    )
    by: ShortKey | None = Field(default=None, description="A column with levels, by which rows are grouped.")
    percentiles: tuple[Annotated[Real, Field(ge=5, le=95)], ...] = Field(
        default=(), max_length=16, description="Further percentiles besides 5, 25, 50, 75 and 95."
    )
    bins: Integer = Field(default=20, ge=2, le=MAX_BINS, description="The most bins of a histogram.")
    crosstabs: tuple[Crosstab, ...] = Field(default=(), max_length=MAX_CROSSTABS, description="Cross tables.")
    correlations: Flag = Field(default=False, description="Also Pearson's correlations of the columns of numbers.")
    tests: Flag | None = Field(
        default=None, description="Compare the groups of `by` with chi-squared tests, and Welch's t tests or ANOVA."
    )
    weights: ShortKey | None = Field(
        default=None, description="A column of weights for the means and shares. It needs rounded results."
    )


class Glm(_Rows):
    """A generalized linear model."""

    name: ShortKey | None = Field(
        default=None, description="Lets `compute` use this model's prediction, as predict(name)."
    )
    formula: Notation = Field(description="The model, like disease ~ age + sex + log(chol).")
    family: Literal["Gaussian", "Binomial", "Poisson"] | None = Field(
        default=None,
        description="Default: Binomial if the response has levels, otherwise Gaussian. Required for a response of the "
        "numbers 0 and 1.",
    )
    weights: ShortKey | None = Field(default=None, description="A column of weights, which divide a row's variance.")
    offset: Words | None = Field(default=None, description="A term whose coefficient is 1, like log(years).")
    robust: Flag | None = Field(
        default=None, description="Report robust (sandwich, HC0) standard errors. Default: true if it has weights."
    )
    adjust_for_silo: Flag = Field(default=False, description="Each silo fits its own intercept, and keeps it.")
    covariance: Flag | None = Field(
        default=None, description="Report the model's covariance matrix. The hub sees cross tables of its terms."
    )
    auc: Flag | None = Field(
        default=None, description="Report a logistic model's AUC. The hub sees the outcomes in bins of the prediction."
    )

    @property
    def has_robust_errors(self) -> bool:
        return bool(self.weights) if self.robust is None else self.robust

    @property
    def predictors(self) -> tuple[str, ...]:
        """The columns of the terms and of the offset. Empty if they cannot be parsed, which the checks report."""
        with contextlib.suppress(NotationError):
            offset = [parse_factor(self.offset)] if self.offset else []
            return tuple(dict.fromkeys(factor.column for factor in (*parse_formula(self.formula).factors, *offset)))
        return ()


class Survival(_Rows):
    """Kaplan-Meier curves with the log-rank test, and a Cox model that is stratified by silo."""

    time: ShortKey = Field(description="The column with the time until the event or censoring.")
    event: ShortKey = Field(description="A column of 0 and 1, or with two levels. 1 or the second level is the event.")
    by: ShortKey | None = Field(default=None, description="A column with levels: one curve for each.")
    interval: Real | None = Field(
        default=None,
        gt=0,
        description="The step of the published curves. Default: `resolution`. Rounded results widen this default to "
        "give up to 80 points.",
    )
    resolution: Real | None = Field(
        default=None,
        gt=0,
        description="The unit in which times are recorded, like 1 for whole days. A new job has to set it. Times are "
        "rounded up to its multiples, and the hub sees the counts at each of them.",
    )
    times: tuple[Annotated[Real, Field(ge=0)], ...] | None = Field(
        default=None,
        min_length=1,
        max_length=12,
        description="The times at which all groups get their survival and number at risk. They must be multiples of "
        "`interval`. Default: those of other steps with this time and event, or up to seven round times.",
    )
    formula: Notation | None = Field(default=None, description="The terms of a Cox model, like age + sex.")
    weights: ShortKey | None = Field(
        default=None, description="A column of weights for the Cox model, and with `weightedCurves` for the curves."
    )
    weighted_curves: Flag | None = Field(
        default=None, description="Weight the curves and the log-rank test too. It needs rounded results."
    )
    robust: Flag | None = Field(
        default=None, description="Report robust standard errors for the Cox model. Default: true if it has weights."
    )
    covariance: Flag | None = Field(
        default=None, description="Report the Cox model's covariance matrix. The hub sees cross tables of its terms."
    )

    @property
    def has_robust_errors(self) -> bool:
        return bool(self.weights) if self.robust is None else self.robust


class TreesEarlyStopping(Part):
    """Stops when the loss on held-out rows no longer falls."""

    held_out: Real = Field(default=0.2, gt=0, le=0.5, description="The share of the rows that is held out.")
    patience: Integer = Field(default=10, ge=1, le=1000, description="Trees without a lower loss after which it stops.")


class Trees(_Rows):
    """Gradient-boosted trees."""

    target: ShortKey = Field(description="The column to predict.")
    features: tuple[ShortKey, ...] = Field(
        default=(),
        max_length=MAX_COLUMNS,
        description="Default: all columns except dates, those that use a step's result, and those that share a source "
        "with the target, by name.",
    )
    kind: Literal["Classification", "Regression"] | None = Field(
        default=None, description="Default: Classification if the target has levels."
    )
    trees: Integer = Field(default=100, ge=1, le=2000, description="Boosting rounds.")
    depth: Integer = Field(default=6, ge=1, le=10, description="The greatest depth of a tree.")
    learning_rate: Real = Field(default=0.1, gt=0, le=1, description="The factor of each tree's values.")
    bins: Integer = Field(default=64, ge=2, le=MAX_BINS, description="The most bins of a feature.")
    l2: Real = Field(default=1.0, ge=0, alias="l2", description="The L2 penalty on the values of leaves.")
    min_gain: Real = Field(default=0.0, ge=0, description="The least fall of the loss for which a node is split.")
    min_child_weight: Real = Field(default=1.0, ge=0, description="The least sum of hessians in a leaf.")
    early_stopping: TreesEarlyStopping | None = Field(
        default=None, description="Default: all trees are grown on all rows."
    )
    cover: Flag = Field(
        default=False, description="Write each node's sum of hessians, which SHAP needs and which tells more of rows."
    )


class Step(Part):
    """One step, which has exactly one of these fields."""

    describe: Describe | None = Field(default=None, description="Descriptive statistics.")
    glm: Glm | None = Field(default=None, description="A regression.")
    survival: Survival | None = Field(default=None, description="Survival curves and a Cox model.")
    trees: Trees | None = Field(default=None, description="Gradient-boosted trees.")

    @property
    def given(self) -> dict[str, Describe | Glm | Survival | Trees]:
        return {name: settings for name, settings in self if settings is not None}

    @property
    def kind(self) -> str:
        return next(iter(self.given))

    @property
    def settings(self) -> Describe | Glm | Survival | Trees:
        return self.given[self.kind]


class Analysis(PartWithUnset):
    """Statistics and models of the silos' tables, computed from sums."""

    columns: Mapping[ShortKey, Column] = Field(
        min_length=1, max_length=MAX_COLUMNS, description="The columns that the steps may use, by name."
    )
    steps: tuple[Step, ...] = Field(min_length=1, max_length=MAX_STEPS, description="What is computed, in this order.")
    digits: Integer = Field(
        default=6, ge=2, le=14, description="The most significant digits of a bin's edge in describe and survival."
    )
    min_silo_rows: Integer | None = Field(
        default=None,
        ge=1,
        le=10**9,
        description="The smallest center: a silo with fewer usable rows sits a step out. The smallest cell is "
        "spec.privacy.minExamples. Default: the same number, or 1 with rulesApplyTo: Sum.",
    )
    rules_apply_to: Literal["EachSilo", "Sum"] | None = Field(
        default=None,
        description="Whose rows must meet minExamples and the three rows for each parameter of a model. Sum lets small "
        "silos take part, and needs secure aggregation and each site's consent. Default: EachSilo.",
    )
    precision: Literal["Exact", "Rounded"] = Field(
        default="Rounded",
        alias="results",
        json_schema_extra=stays_unset,
        description="How results protect patients. Rounded hides small counts and rounds all other numbers. Exact only "
        "hides small counts, and needs each site's allowExactResults. Default: Rounded.",
    )

    @property
    def named_steps(self) -> dict[str, int]:
        """The index of each step that has a name."""
        kinds = (step.describe or step.glm for step in self.steps)
        return {step.name: index for index, step in enumerate(kinds) if step and step.name}

    def described(self, step: Describe) -> tuple[str, ...]:
        return step.columns or tuple(name for name in self._default_columns() if name != step.by)

    def features(self, step: Trees) -> tuple[str, ...]:
        """By default, leaves out every column that has a source in common with the target."""
        if step.features:
            return step.features
        target = self.sources(step.target)
        return tuple(sorted(name for name in self._default_columns() if not self.sources(name) & target))

    def _default_columns(self) -> list[str]:
        return [name for name, own in self.columns.items() if not (own.date or (own.compute and self.results(name)))]

    def results(self, name: str) -> set[EarlierResult]:
        """Returns the results of steps from which a declared column is computed, directly or through others."""
        return {result for own in (name, *self.ancestors(name)) for result in self.columns[own].results}

    def _inputs(self, column: Column) -> set[str]:
        """Returns the columns that `compute` names, and those from which the models that it names predict."""
        names = set(column.inputs)
        for result in column.results:
            if result.step in self.named_steps:
                model = self.steps[self.named_steps[result.step]].glm
                if model:
                    names.update(model.predictors)
        return names

    def ancestors(self, name: str) -> set[str]:
        """Returns the declared columns from which a column is computed, directly or through others."""
        found: set[str] = set()
        pending = [name] if name in self.columns else []
        while pending:
            new = self._inputs(self.columns[pending.pop()]) & (self.columns.keys() - found)
            found |= new
            pending += new
        return found

    def sources(self, name: str) -> set[str]:
        """Returns the names, in the silos' tables, of the columns that a column is read or computed from."""
        names = ({name} & self.columns.keys()) | self.ancestors(name)
        return {self.columns[own].from_ or own for own in names if not self.columns[own].compute}
