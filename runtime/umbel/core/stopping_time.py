"""When a silo stops training, so that its partial update still arrives before the deadline.

``spec.rounds.graceSeconds`` is the same for all silos, and nobody knows their links beforehand. So each silo, real or
virtual, adds the time that its own upload needs.
"""

from __future__ import annotations

RESERVE = 1.25  # for an upload that is slower than the last transfer
MOST = 0.9  # of the time that is left: a silo with too high an estimate still trains, uploads, and corrects it


def lead_seconds(grace: float, upload: float, left: float) -> float:
    """Returns how long before the deadline to stop. Half of ``grace`` is for the step that is running.

    ``upload``: the seconds that it is expected to take. ``left``: those until the deadline, once the model has arrived.
    """
    return max(grace, min(RESERVE * upload + grace / 2, MOST * left))
