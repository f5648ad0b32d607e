"""When a silo stops training, so that its partial update still arrives before the deadline.

``spec.rounds.graceSeconds`` is the same for all silos, and nobody knows their links beforehand. So each silo, real or
virtual, adds the time that its own upload needs.
"""

UPLOAD_MARGIN = 1.25  # for an upload that is slower than the last transfer
MAX_LEAD_SHARE = (
    0.9  # of the time that is left: a silo with too high an estimate still trains, uploads, and corrects it
)


def lead_seconds(grace: float, upload: float, left: float) -> float:
    """Returns how many seconds before the deadline a silo stops training.

    With a grace of 30 s, an upload of 100 s and 1,000 s left, the silo stops 1.25 × 100 + 15 = 140 s early.

    Args:
        grace: The job's grace period. Half of it is reserved for the training step that is running.
        upload: The seconds that the upload is expected to take.
        left: The seconds until the deadline, once the model has arrived.
    """
    return max(grace, min(UPLOAD_MARGIN * upload + grace / 2, MAX_LEAD_SHARE * left))
