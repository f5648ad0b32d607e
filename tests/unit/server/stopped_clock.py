"""A job and a clock for a server that starts from stored state."""

from typing import Any

import umbel
from umbel.job import FederatedJob, resolve


class StoppedClock:
    def clock(self) -> float:
        return 0.0


def job(**spec: Any) -> FederatedJob:
    return resolve(umbel.Job("client:app", **{"rounds": 5, "silos": 3, **spec}).manifest)
