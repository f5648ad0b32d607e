"""Says how long a round takes beside its training: over the silos' links, and in codecs, sums and disks."""

import math
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from umbel.fused.compiler import is_installed
from umbel.job import FederatedJob
from umbel.manifest.resolve import longest_round_seconds
from umbel.report.units import in_bytes, in_seconds
from umbel.sizing.machine import SMALL_MODEL_BYTES
from umbel.sizing.need import GIB
from umbel.sizing.round_time import DISK_BYTES_PER_SECOND, RoundTime, estimate_round_time

if TYPE_CHECKING:  # it imports numpy, which parsing options does not
    from umbel.sizing.job import JobNeeds

UNITS = {"kbit": 1e3, "mbit": 1e6, "gbit": 1e9}
WRITTEN = re.compile(r"([0-9]+(?:\.[0-9]+)?) ?(kbit|mbit|gbit)(?:/s|ps)?", re.IGNORECASE)


def link_speed(written: str) -> float:
    """Converts an option like ``10Mbit`` to bytes per second."""
    found = WRITTEN.fullmatch(written.strip())
    if found is None or not float(found[1]):
        raise click.BadParameter(f"{written!r} is not a valid link speed; use a value like 500kbit, 10Mbit or 1Gbit")
    return float(found[1]) * UNITS[found[2].lower()] / 8


def transfer_times(job: FederatedJob, needs: JobNeeds, link: float) -> Iterator[str]:
    """Yields lines on how long a round's transfers take if a silo's link carries ``link`` bytes per second."""
    transfers = needs.transfers
    fetching = transfers.down / link
    sending = transfers.up / link
    time = _estimate(needs, link)
    yield f"  over these links: {in_seconds(fetching)} for the model, {in_seconds(sending)} for an update"
    if transfers.updates > transfers.at_once:
        all_sent = in_seconds(time.links - fetching)
        yield f"    the server receives {transfers.at_once} updates at a time: {all_sent} for all"
        if transfers.limit_for_all:
            limit = f"{math.ceil(transfers.limit_for_all / GIB)}Gi"
            yield f"    spec.server.resources.limits.memory: {limit} allows all at once, in {in_seconds(sending)}"
        else:
            yield "    spec.server.uploadMemory allows more at once"
    elif transfers.updates > transfers.usual_at_once:
        only = f"only {transfers.usual_at_once} at once, unless spec.server.uploadMemory is set"
        yield f"    the server's pod receives all updates in parallel; `umbel run` receives {only}"
    left = longest_round_seconds(job.spec) - time.links - time.silo_codecs - time.silo_disk
    if left > 0:
        yield f"    {in_seconds(left)} of the round are left for training"
        if transfers.first_extra:
            left_at_first = left - transfers.first_extra / link
            yield f"      in round 1 and after a restart: {in_seconds(left_at_first) if left_at_first > 0 else 'none'}"


def round_times(needs: JobNeeds, link: float) -> Iterator[str]:
    """Yields lines on the time of a round beside its training, the largest share first. A small model gets none."""
    if needs.transfers.exact < SMALL_MODEL_BYTES:
        return
    work = needs.work
    time = _estimate(needs, link)
    shares = {
        f"the links, at {8 * link / 1e6:g} Mbit/s": time.links,
        "a silo's masks" if work.masks else "a silo's codecs": time.silo_codecs,
        f"a silo's disk, for what it has not written of {in_bytes(work.silo_writes)} during its upload": time.silo_disk,
        "the server's codecs and sums": time.server_arithmetic,
        f"the server's disk, for {in_bytes(work.server_writes)}": time.server_disk,
    }
    largest, *others = sorted(shares, key=shares.__getitem__, reverse=True)
    machines = f"one core of 2 GHz and disks of {in_bytes(int(DISK_BYTES_PER_SECOND))}/s"
    yield f"  in addition to training: about {in_seconds(sum(time))}, with {machines}"
    yield f"    {largest}: {in_seconds(shares[largest])}, the largest share"
    yield from (f"    {name}: {in_seconds(shares[name])}" for name in others if shares[name])
    is_uncompressed = work.update_codec == work.model_codec == "None"
    if is_uncompressed and time.links == max(time):
        yield "    spec.compression shortens the time on the links"
    if work.server_fuses and not is_installed():
        faster = in_seconds(sum(_estimate(needs, link, has_numba=True)))
        yield f"    with the extra umbel[fast], which Umbel's images have: about {faster}"


def _estimate(needs: JobNeeds, link: float, *, has_numba: bool = False) -> RoundTime:
    """Estimates the time that a round takes besides its training.

    Args:
        has_numba: Whether to assume that server and silos have numba, even if this machine does not.
    """
    transfers = needs.transfers
    has_numba = has_numba or is_installed()
    return estimate_round_time(needs.work, transfers.seconds(link), transfers.up / link, has_numba=has_numba)
