"""The codes in a job's ``status.refusal``, which say how the answers of its silos stop the job."""

from typing import Final

DENIED: Final = "Denied"
REFUSED: Final = "Refused"  # at least one site file refuses the job
CHANGES_REQUESTED: Final = "ChangesRequested"  # the silos that have requested changes would be enough

TEXTS: Final = {
    DENIED: "too many silos have denied the job",
    REFUSED: "too few silos allow the job",
    CHANGES_REQUESTED: "silos have requested changes to the job",
}
