"""Formats bytes, seconds, energy and masses with a suitable unit, and paths relative to the working directory."""

import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any

TIMES = ((86400, "d"), (3600, "h"), (60, "min"))  # a unit is used once the value is at least 2


def in_bytes(count: float) -> str:
    for unit in ("B", "kB", "MB", "GB"):
        if count < 1000:
            return f"{count:.0f} {unit}" if unit == "B" else f"{count:.3g} {unit}"
        count /= 1000
    return f"{count:.3g} TB"


def in_seconds(seconds: float) -> str:
    for size, unit in TIMES:
        if seconds >= 2 * size:
            return f"{seconds / size:.3g} {unit}"
    return f"{seconds:.2g} s" if seconds < 1 else f"{seconds:.3g} s"


def as_duration(seconds: float) -> str:
    """Returns a time in its two largest units, like ``2 h 59 min``, for somebody who waits."""
    rest = max(0, round(seconds))
    parts: list[tuple[int, str]] = []
    for size, unit in (*TIMES, (1, "s")):
        count, rest = divmod(rest, size)
        if count or parts:
            parts.append((count, unit))
    return " ".join(f"{count} {unit}" for count, unit in parts[:2] if count) or "0 s"


def describe_times_left(to_deadline: float | None, to_end: float | None, *, may_end_early: bool) -> str:
    """Describes the time until the round's deadline and the job's expected end. Returns "" if both are unknown.

    Args:
        to_deadline: The seconds until the round's deadline.
        to_end: The seconds until the job's expected end.
        may_end_early: Whether a script or ``stopWhen`` may end the job before ``rounds.total``.
    """
    parts = []
    if to_deadline is not None:
        parts.append(f"deadline in {as_duration(to_deadline)}")
    if to_end is not None:
        unless = ", unless it stops early" if may_end_early else ""
        parts.append(f"job expected to end in {as_duration(to_end)}{unless}")
    return ", ".join(parts)


def in_percent(part: float) -> str:
    return f"{100 * part:.2g}%"


def describe_length(cap: int | None, *, has_script: bool) -> str:
    """Describes how long a job trains, given its ``Spec.round_cap``."""
    if cap is None:
        return "as many rounds as the script has"
    return ("at most " if has_script else "") + in_rounds(cap)


def in_rounds(count: int) -> str:
    return f"{count} round" if count == 1 else f"{count} rounds"


def in_kwh(energy: float) -> str:
    return f"{1000 * energy:.3g} Wh" if energy < 1 else f"{energy:,.4g} kWh"


def in_grams(mass: float) -> str:
    return f"{mass:.3g} g" if mass < 1000 else f"{mass / 1000:,.4g} kg"


def as_best(best: Mapping[str, Any]) -> str:
    """Returns the round and the metric of the best model; empty if there is none."""
    if not best:
        return ""
    measure = f"{best['metric']} {best['value']:.4g}" if "value" in best else f"by {best['metric']}"
    return f"round {best['round']}, {measure}"


def short(path: Path) -> Path:
    return path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path


def quoted(path: Path) -> str:
    """Returns a path for a command that the user will paste into a shell."""
    return shlex.quote(str(path))
