"""The sets of rows for which a step publishes a column's mean or counts.

The server and the silos both use them when the steps of a job are checked together.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np

from umbel.analytics.models.glm_questions import GlmSpec
from umbel.analytics.rows import Batch, Floats, Step
from umbel.analytics.suppression import Mask
from umbel.manifest.fields.analysis import Analysis, Glm, Survival, Trees


@dataclass(frozen=True, slots=True)
class StepCells:
    """The cells into which a step divides its rows.

    There is one cell for each combination of levels of the columns ``by``; ``shape`` has their numbers of levels. A row
    is in no cell if one of the columns ``needed`` is missing, or if its ``weight`` is 0.
    """

    by: tuple[str, ...]
    shape: tuple[int, ...]
    needed: tuple[str, ...]
    weight: str | None = None

    @classmethod
    def of(cls, analysis: Analysis, step: Step, column: str) -> StepCells:
        assert not isinstance(step, Trees), "trees publish no means"
        if isinstance(step, Glm):
            model = GlmSpec(analysis, step)
            by = tuple(dict.fromkeys(model.design.columns)) if fits_cell_means(model) else ()
            return cls(by, model.design.shape(by), tuple(model.columns), step.weights)
        by = (step.by,) if step.by else ()
        needed = (step.time, step.event) if isinstance(step, Survival) else (column,)
        return cls(by, tuple(len(analysis.columns[name].categories) for name in by), (*needed, *by))

    @property
    def count(self) -> int:
        return math.prod(self.shape)

    def indicators(self, batch: Batch, selected: Mask) -> Floats:
        """Returns a 0/1 matrix of shape (cells, rows) that marks the rows in each cell.

        Args:
            selected: The rows that pass the step's filter.
        """
        present = np.logical_and.reduce([~np.isnan(batch[name]) for name in self.needed])
        if self.weight:
            present &= batch[self.weight] != 0
        cell = np.zeros(len(present))
        for name, size in zip(self.by, self.shape, strict=True):
            cell = cell * size + batch[name]
        return np.asarray((cell == np.arange(self.count)[:, None]) & present & selected, np.float64)


def fits_cell_means(model: GlmSpec) -> bool:
    """Whether the model has a parameter for each combination of levels, so that it gives each one's mean."""
    design = model.design
    step = model.step
    cells = math.prod(design.shape(list(dict.fromkeys(design.columns))))
    plain = not (step.weights or step.offset or step.adjust_for_silo)
    return plain and len(design.parameters) + model.intercept == cells
