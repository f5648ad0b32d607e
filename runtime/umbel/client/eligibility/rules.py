"""The rules for when a silo can take part, as the site file has them under ``eligibility``."""

import datetime
import zoneinfo
from typing import Annotated, Literal

from pydantic import AfterValidator, Field, model_validator
from pydantic_core import PydanticCustomError

from umbel.manifest.errors import shown
from umbel.manifest.fields.scalars import Flag, Integer, Part, Real

Day = Literal["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"]
DAYS: tuple[Day, ...] = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
MINUTES_OF_A_DAY = 24 * 60


def _wrong(fault: str, remedy: str) -> PydanticCustomError:
    return PydanticCustomError("umbel", "{fault}; {remedy}", {"fault": fault, "remedy": remedy})


def minutes(text: str) -> int:
    """Returns the minutes since midnight; ``24:00`` is the end of the day. Raises ValueError."""
    if text == "24:00":
        return MINUTES_OF_A_DAY
    if len(text) != 5:
        raise ValueError(text)
    time = datetime.datetime.strptime(text, "%H:%M")
    return time.hour * 60 + time.minute


def _time(text: str) -> str:
    try:
        minutes(text)
    except ValueError:
        raise _wrong(f"{shown(text)} is not a valid time of day", 'use a value like "22:00", up to "24:00"') from None
    return text


def _zone(text: str) -> str:
    try:
        zoneinfo.ZoneInfo(text)
    except zoneinfo.ZoneInfoNotFoundError, ValueError, OSError:
        raise _wrong(f"{shown(text)} is not a known time zone on this machine", "use a value like Europe/Berlin") from (
            None
        )
    return text


def _pattern(text: str) -> str:
    if not text or any(ord(c) <= 32 or ord(c) == 127 for c in text):
        raise _wrong(
            f"{shown(text)} is not a valid pattern", "use the name of a network interface, or a pattern like en*"
        )
    return text


Time = Annotated[str, Field(strict=True, max_length=16), AfterValidator(_time)]
Zone = Annotated[str, Field(strict=True, min_length=1, max_length=64), AfterValidator(_zone)]
Interface = Annotated[str, Field(strict=True, max_length=64), AfterValidator(_pattern)]


class Window(Part):
    """A time of day at which a silo takes part, from ``opens`` until just before ``closes``.

    If ``closes`` is earlier than ``opens``, the window lasts past midnight. ``days`` are those on which it opens.
    """

    days: tuple[Day, ...] = Field(
        default=DAYS, min_length=1, max_length=7, description="Days on which the window opens."
    )
    opens: Time = Field(description="Time of day like 22:00.")
    closes: Time = Field(description="Time of day like 06:00.")

    @model_validator(mode="after")
    def _lasts(self) -> Window:
        if minutes(self.opens) % MINUTES_OF_A_DAY == minutes(self.closes):
            raise _wrong("opens and closes at the same time", 'use 00:00 and "24:00" for the whole day')
        return self


class Rules(Part):
    """The rules that say when a silo takes part. All of them have to be met, and without any it always does."""

    on_loss: Literal["SendPartial", "Decline"] = Field(
        default="SendPartial",
        description="When a rule is broken during a task: SendPartial sends the steps that are done, Decline nothing.",
    )
    time_zone: Zone = Field(default="UTC", description="Time zone of the windows.")
    windows: tuple[Window, ...] = Field(
        default=(), max_length=64, description="Times at which clients take part. One window has to be open."
    )
    max_load: Annotated[Real, Field(gt=0, le=1)] | None = Field(
        default=None,
        description="Largest share of the machine's CPU time that others may have used in the last minute.",
    )
    idle_seconds: Annotated[Integer, Field(ge=1, le=604_800)] | None = Field(
        default=None, description="How long nobody may have typed at a terminal of the machine."
    )
    charging: Flag = Field(default=False, description="Take part only while the machine is on mains power.")
    unmetered_interfaces: tuple[Interface, ...] = Field(
        default=(), max_length=32, description="Patterns of network interfaces. Default routes may use no others."
    )
