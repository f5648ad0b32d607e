"""The states of a job, as they appear in its status, its stored state and the public API.

They are plain strings. Code refers to them by these names, so that mypy catches a misspelled state.
"""

from typing import Final, Literal

# The phases of a job that has not ended. `umbel.rounds.state.Phase` describes the steps of a round.
GATHERING: Final = "Gathering"
TRAINING: Final = "Training"
CLOSING: Final = "Closing"
EVALUATING: Final = "Evaluating"
RELEASING: Final = "Releasing"
SUSPENDED: Final = "Suspended"

# The outcomes of a job, which are also its last phase.
COMPLETE: Final = "Complete"
FAILED: Final = "Failed"
JobEnd = Literal["Complete", "Failed"]
ENDED: Final[tuple[JobEnd, ...]] = (COMPLETE, FAILED)

# The outcome of a run whose process was interrupted. The job has not ended, so the run can be resumed.
STOPPED: Final = "Stopped"

PHASES: Final = (GATHERING, TRAINING, CLOSING, EVALUATING, RELEASING, SUSPENDED, *ENDED)
