"""The files of a program's job in the server's state folder.

``inquiry.json``: how far the job is, and how it ended. ``program/``: the journal and the saved state, until the end.
``results/``: result.json and the program's other files, which are kept only if the job is Complete.
"""

import json
import shutil
from dataclasses import asdict
from pathlib import Path
from typing import Any

from umbel.common import files
from umbel.common.contracts import job_states
from umbel.core.questions.engine import ProgramProgress
from umbel.sdk.questions import RESULT_FILE
from umbel.server.storage.state_lock import StateLocked
from umbel.server.telemetry.silo_table import SiloTable

RESULTS = "results"


class ProgramFolder:
    """The files of a program's job in the server's state folder.

    The state of ``silos`` is saved with the progress, and `load` puts it into ``saved_silos``.
    """

    def __init__(self, state: Path, uid: str) -> None:
        self.work = state.absolute() / "program"
        self.results = state.absolute() / RESULTS
        self._file = state / "inquiry.json"
        self._uid = uid
        self.silos = SiloTable()
        self.saved_silos: dict[str, Any] | None = {}

    def load(self) -> ProgramProgress:
        """Returns the saved progress, or empty progress for a new job.

        Raises:
            StateLocked: The file is damaged, or belongs to another job.
        """
        if not files.exists(self._file):
            return ProgramProgress()
        try:
            content = json.loads(self._file.read_text("utf-8"))
            uid = content["uid"]
            saved = ProgramProgress(**content["saved"])
            self.saved_silos = content.get("silos", None if saved.answered else {})
        except ValueError, TypeError, KeyError:
            raise StateLocked(
                f"{self._file} is corrupt; empty its folder to start the job from the beginning"
            ) from None
        if uid != self._uid:
            raise StateLocked(f"{self._file} belongs to the job with the uid {uid}; use a separate folder for each job")
        return saved

    def save(self, saved: ProgramProgress) -> None:
        """Writes the progress and the silo table durably.

        Raises:
            OSError: The file cannot be written.
        """
        content = {"uid": self._uid, "saved": asdict(saved), "silos": self.silos.state()}
        files.replace(self._file, json.dumps(content).encode(), durable=True)

    def close(self, saved: ProgramProgress) -> None:
        """Records the end, and deletes what is not a result. Raises OSError."""
        self.save(saved)
        for folder in (self.work,) if saved.outcome == job_states.COMPLETE else (self.work, self.results):
            if folder.exists():
                shutil.rmtree(folder)


def result_files(results: Path) -> list[Path]:
    """Returns the files in a folder of results. result.json is the last, so that a copy with it is whole."""
    return sorted(files.matching(results, "[!.]*"), key=lambda path: (path.name == RESULT_FILE, path.name))
