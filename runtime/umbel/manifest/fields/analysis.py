"""``spec.analysis``: the columns of the silos' tables, and the steps that are computed from them.

`umbel.manifest.analysis_checks` checks that these fields fit together.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Annotated, Any, Literal

from pydantic import Field, PlainValidator
from pydantic_core import PydanticCustomError

from umbel.manifest.errors import kind, shown
from umbel.manifest.fields.scalars import Flag, Integer, Part, Real, ShortKey, tidy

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


class Column(Part):
    """A column of numbers, or with `levels` or `above` one of categories."""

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

    @property
    def categories(self) -> tuple[float | str, ...]:
        """All levels in the order of their indices. Empty for a column of numbers."""
        if self.above is not None:
            return (0, 1)
        return (*self.levels, OTHER) if self.other else self.levels


class _Rows(Part):
    title: Words | None = Field(default=None, description="The heading of the result.")
    where: Notation | None = Field(default=None, description="The rows to use, like age >= 50 and sex == 'female'.")


class Crosstab(Part):
    """Counts by the levels of two columns."""

    rows: ShortKey = Field(description="The column whose levels are the rows.")
    columns: ShortKey = Field(description="The column whose levels are the columns.")


class Describe(_Rows):
    """Counts, missing values, means, standard deviations, percentiles and histograms."""

    columns: tuple[ShortKey, ...] = Field(default=(), max_length=MAX_COLUMNS, description="Default: all columns.")
    by: ShortKey | None = Field(default=None, description="A column with levels, by which rows are grouped.")
    percentiles: tuple[Annotated[Real, Field(ge=5, le=95)], ...] = Field(
        default=(), max_length=16, description="Further percentiles besides 5, 25, 50, 75 and 95."
    )
    bins: Integer = Field(default=20, ge=2, le=MAX_BINS, description="The most bins of a histogram.")
    crosstabs: tuple[Crosstab, ...] = Field(default=(), max_length=MAX_CROSSTABS, description="Cross tables.")
    correlations: Flag = Field(default=False, description="Also Pearson's correlations of the columns of numbers.")


class Glm(_Rows):
    """A generalised linear model."""

    formula: Notation = Field(description="The model, like disease ~ age + sex + log(chol).")
    family: Literal["Gaussian", "Binomial", "Poisson"] | None = Field(
        default=None, description="Default: Binomial if the response has levels, otherwise Gaussian."
    )
    weights: ShortKey | None = Field(default=None, description="A column of weights, which divide a row's variance.")
    offset: Words | None = Field(default=None, description="A term whose coefficient is 1, like log(years).")
    robust: Flag = Field(default=False, description="Report robust (sandwich, HC0) standard errors.")
    adjust_for_silo: Flag = Field(default=False, description="Each silo fits its own intercept, and keeps it.")


class Survival(_Rows):
    """Kaplan-Meier curves with the log-rank test, and a Cox model that is stratified by silo."""

    time: ShortKey = Field(description="The column with the time until the event or censoring.")
    event: ShortKey = Field(description="A column of 0 and 1, or with two levels. 1 or the second level is the event.")
    by: ShortKey | None = Field(default=None, description="A column with levels: one curve for each.")
    interval: Real | None = Field(
        default=None,
        gt=0,
        description="The step of the curves' time grid. Default: about 1/20 of the mean time, or less if a tenth of "
        "the events would fall into one step.",
    )
    formula: Notation | None = Field(default=None, description="The terms of a Cox model, like age + sex.")


class EarlyStopping(Part):
    """Stops when the loss on held-out rows no longer falls."""

    held_out: Real = Field(default=0.2, gt=0, le=0.5, description="The share of the rows that is held out.")
    patience: Integer = Field(default=10, ge=1, le=1000, description="Trees without a lower loss after which it stops.")


class Trees(_Rows):
    """Gradient-boosted trees."""

    target: ShortKey = Field(description="The column to predict.")
    features: tuple[ShortKey, ...] = Field(
        default=(), max_length=MAX_COLUMNS, description="Default: all other columns, in the order of their names."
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
    early_stopping: EarlyStopping | None = Field(default=None, description="Default: all trees are grown on all rows.")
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


class Analysis(Part):
    """Statistics and models of the silos' tables, computed from sums."""

    columns: Mapping[ShortKey, Column] = Field(
        min_length=1, max_length=MAX_COLUMNS, description="The columns that the steps may use, by name."
    )
    steps: tuple[Step, ...] = Field(min_length=1, max_length=MAX_STEPS, description="What is computed, in this order.")
    digits: Integer = Field(
        default=6, ge=2, le=14, description="The most significant digits of a bin's edge in describe and survival."
    )

    def described(self, step: Describe) -> tuple[str, ...]:
        return step.columns or tuple(name for name in self.columns if name != step.by)

    def features(self, step: Trees) -> tuple[str, ...]:
        """By default, leaves out every column that is read from the same source as the target."""
        source = {name: column.from_ or name for name, column in self.columns.items()}
        return step.features or tuple(sorted(name for name in source if source[name] != source.get(step.target)))
