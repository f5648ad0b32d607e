"""What every server of one simulated job works with: a small model of every kind of tensor."""

from dataclasses import dataclass

import numpy as np
from unit.faults.disk import Bytes

from umbel.job import FederatedJob
from umbel.tensors.layout import Layout

TENSORS = (
    ("layer.weight", "float32", (5, 3), False),
    ("layer.scale", "float64", (3,), False),
    ("norm.mean", "float32", (4,), True),
    ("norm.count", "int64", (), True),
    ("steps", "int32", (2,), True),
)


@dataclass(frozen=True)
class Setting:
    job: FederatedJob
    down: Layout
    up: Layout
    initial: Bytes

    @classmethod
    def of(cls, job: FederatedJob) -> Setting:
        down = Layout.build(TENSORS)
        initial = down.empty()
        for view in down.views(initial).values():
            view[...] = np.arange(view.size).reshape(view.shape)
        return cls(job, down, down.update_layout(), initial)
