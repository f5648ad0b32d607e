"""What is known about a silo's machine at one moment."""

import datetime
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Facts:
    """The measured state of a silo's machine. A value is None if it could not be measured.

    Attributes:
        others: The share of CPU time that other programs used, from 0 to 1.
        idle: The seconds since the last terminal input.
        mains: Whether the machine is on mains power.
        interfaces: The network interfaces of the default routes. Empty if there is no route.
    """

    now: datetime.datetime
    others: float | None = None
    idle: float | None = None
    mains: bool | None = None
    interfaces: tuple[str, ...] | None = None
