"""How a server or a client learns where the job of ``spec.continueFrom`` has left its state."""

import os
from dataclasses import dataclass
from pathlib import Path

STATE_VARIABLE = "UMBEL_EARLIER_STATE"
JOB_VARIABLE = "UMBEL_EARLIER_JOB"


@dataclass(frozen=True, slots=True)
class EarlierJob:
    """The job that this one continues. ``state`` is its state folder, which is only read."""

    state: Path
    uid: str

    @classmethod
    def from_environment(cls) -> EarlierJob | None:
        state = os.environ.get(STATE_VARIABLE)
        uid = os.environ.get(JOB_VARIABLE)
        return cls(Path(state), uid) if state and uid else None
