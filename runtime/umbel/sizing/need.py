"""An amount of memory or disk space, and the message for a setting that allows less."""

import math
from dataclasses import dataclass

MIB = 2**20
GIB = 2**30
HEADROOM = 1.25  # for a download that outlasts its round, and for the memory allocator


@dataclass(frozen=True, slots=True)
class Need:
    """The memory or disk space that a job needs, in bytes.

    Attributes:
        least: What the job certainly uses. Only a job that has less is refused, so that an estimate never stops a job
            that would work.
        peak: What it is expected to use at most.
        optional: The part of the peak that only makes it faster, and that it uses only if there is room.
    """

    least: int
    peak: int
    optional: int = 0

    @property
    def required(self) -> int:
        """A job that has less gets a warning."""
        return self.peak - self.optional

    @property
    def advised(self) -> str:
        """The Kubernetes quantity that a user should set."""
        return f"{math.ceil(HEADROOM * self.required / GIB)}Gi"

    def shortfall(self, setting: str, available: float) -> str:
        """Returns the message for a ``setting`` that allows only ``available`` bytes, or "" if these are enough."""
        if self.required <= available:
            return ""
        fault = f"the job needs about {as_quantity(self.required)}, but has {as_quantity(available)}"
        return f"{setting}: {fault}; raise it to {self.advised}"


def as_quantity(count: float) -> str:
    """Formats bytes as Kubernetes does, such as 300Mi or 4.5Gi."""
    return f"{math.ceil(count / MIB)}Mi" if count < GIB else f"{round(count / GIB, 1):g}Gi"
