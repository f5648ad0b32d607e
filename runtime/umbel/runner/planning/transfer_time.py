"""Estimates how long the model and the updates of a round take over the silos' links, and warns if that is too long."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator

import click

from umbel.job import FederatedJob
from umbel.report.units import in_seconds

UNITS = {"kbit": 1e3, "mbit": 1e6, "gbit": 1e9}
WRITTEN = re.compile(r"([0-9]+(?:\.[0-9]+)?) ?(kbit|mbit|gbit)(?:/s|ps)?", re.IGNORECASE)


def link_speed(written: str) -> float:
    """Converts an option like ``10Mbit`` to bytes per second."""
    found = WRITTEN.fullmatch(written.strip())
    if found is None or not float(found[1]):
        raise click.BadParameter(f"{written!r} is not a link's speed; write 500kbit, 10Mbit or 1Gbit")
    return float(found[1]) * UNITS[found[2].lower()] / 8


def transfers(job: FederatedJob, down: int, up: int, link: float, held: int | None = None) -> Iterator[str]:
    """Yields lines on how long a round's transfers take.

    It assumes that all silos have the same link, and that the server's link is as fast as all of theirs together.

    Args:
        down: The bytes of the model.
        up: The bytes of an update.
        held: The bytes of an update in memory, if it is sent in encoded form.
        link: The bytes per second of a silo's link.
    """
    from umbel.server.handlers.upload_memory import uploads_at_once  # imports numpy, which parsing options does not

    rounds, silos = job.spec.rounds, len(job.spec.silos or ()) or 1
    updates = rounds.updates or silos
    at_a_time = uploads_at_once(held or up, up, max(silos, updates), job.spec.server.upload_bytes)
    turns = math.ceil(updates / at_a_time)
    fetching, sending = down / link, up / link
    yield f"  over these links: {in_seconds(fetching)} for the model, {in_seconds(sending)} for an update"
    if turns > 1:
        yield f"    the server receives {at_a_time} updates at a time: {in_seconds(turns * sending)} for all"
        yield "    spec.server.uploadMemory makes room for more"
    needed = fetching + turns * sending
    if needed >= rounds.timeout_seconds:
        yield (
            f"  warning: spec.rounds.timeoutSeconds: {rounds.timeout_seconds:g} s is not enough: the transfers alone "
            f"take {in_seconds(needed)}; set it to {math.ceil(needed)} plus the time for training"
        )
    else:
        yield f"    {in_seconds(rounds.timeout_seconds - needed)} of the round are left for training"
