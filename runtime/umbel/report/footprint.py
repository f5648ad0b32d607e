"""Estimates the energy and the CO2e of a job from the records of its rounds.

A client computes from the beginning of a round until its update has arrived, and while it evaluates. For the rest of
the round it waits; the time before the round is opened does not count, and neither does a client's time in a queue or a
pause. What a client did that sent no update is not known: it counts as computing until the round closed, unless it
declined. So the estimate is rather too high than too low.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from umbel.report.energy.settings import Energy
from umbel.report.records import Record

JOULES = 3.6e6  # in a kWh
GB = 1e9


@dataclass(frozen=True, slots=True)
class Footprint:
    """The estimated energy of a job in kWh, by where it is used.

    ``central`` is the same computation with all data on one machine like a client's. The seconds were measured on a
    client's hardware, so the watts must be those of that hardware too.
    """

    computing: float
    waiting: float
    network: float
    server: float
    central: float

    @property
    def total(self) -> float:
        return self.computing + self.waiting + self.network + self.server


def footprint(records: Sequence[Record], energy: Energy) -> Footprint:
    computing = sum(map(_computing_seconds, records))
    present = sum(record.invited * _open_seconds(record) for record in records)
    total_seconds = sum(sum(record.seconds.values()) for record in records)
    moved = sum(record.bytes_up + record.bytes_down for record in records)
    in_data_center = energy.server_watts * energy.pue / JOULES
    return Footprint(
        computing=computing * energy.client_watts / JOULES,
        waiting=max(0.0, present - computing) * energy.idle_watts / JOULES,
        network=moved / GB * energy.kwh_per_gb,
        server=total_seconds * in_data_center,
        central=computing * energy.client_watts / JOULES,
    )


def _open_seconds(record: Record) -> float:
    return sum(record.seconds.values()) - record.seconds["gather"] - record.away_seconds


def _computing_seconds(record: Record) -> float:
    """Returns the seconds for which clients computed in a round, added up."""
    arrived = record.counts["full"] + record.counts["partial"]
    declined = record.counts["declined"]
    without_timing = record.invited - declined
    if record.client_seconds is not None:
        without_timing -= arrived
    train = record.seconds["train"] - record.idle_seconds.get("train", 0.0)
    evaluate = record.seconds["evaluate"] - record.idle_seconds.get("evaluate", 0.0)
    return (record.client_seconds or 0.0) + max(0, without_timing) * train + record.invited * evaluate
