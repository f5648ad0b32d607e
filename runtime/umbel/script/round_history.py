"""What a script's process remembers of each round, to recognize an earlier global model after the loop.

The history grows with the rounds, so it is no part of a checkpoint. It is one file beside them, to which each
checkpoint appends what is new: a pickle of (table, key, value) for each entry. A later entry replaces an earlier one,
as after the server has gone back to an earlier round.
"""

import contextlib
import pickle
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from umbel.script.messages import Validated

# Checkpoints up to 0.11.0 have the first three tables under these keys.
TABLES = ("model_digests", "digests_before_cast", "validations", "pooled")


def find_history(checkpoints: Path) -> Path:
    """Returns the file that belongs to a folder of checkpoints."""
    return checkpoints.with_name(f"{checkpoints.name}.history")


class RoundHistory:
    """The history of one script.

    Attributes:
        model_digests: Of each global model that the script's loop has loaded, by round.
        digests_before_cast: Those digests, by `Fingerprint.digest_sample` of the models in half precision.
        pooled: What `report` has returned in the loop, by round.
    """

    def __init__(self) -> None:
        self.model_digests: dict[int, bytes] = {}
        self.digests_before_cast: dict[bytes, bytes] = {}
        self.validations: dict[bytes, bytes] = {}  # pickled, by the digest of the validated model
        self.pooled: dict[int, Mapping[str, float]] = {}
        self._unsaved: list[tuple[str, Any, Any]] = []
        self._length = 0  # of the intact entries in the file; it begins anew unless it was loaded

    def note(self, table: str, key: Any, value: Any) -> None:
        if getattr(self, table).get(key) != value:
            getattr(self, table)[key] = value
            self._unsaved.append((table, key, value))

    def note_validation(self, digest: bytes, validated: Validated) -> None:
        self.note("validations", digest, pickle.dumps(validated))

    def find_validation(self, digest: bytes) -> Validated | None:
        """Returns what the script has reported for the global model with this digest, also before a restart."""
        try:
            validated: Validated = pickle.loads(self.validations[digest])  # noqa: S301
        except KeyError, AttributeError, ImportError, TypeError:  # another release may have other classes
            return None
        return validated

    def find_round(self, digest: bytes) -> int:
        return max((number for number, known in self.model_digests.items() if known == digest), default=0)

    def save(self, path: Path) -> None:
        """Raises OSError."""
        with path.open("ab") as file:
            file.truncate(self._length)
            written = file.write(b"".join(map(pickle.dumps, self._unsaved)))
        self._length += written
        self._unsaved = []

    def load(self, path: Path, checkpoint: Mapping[str, Any]) -> None:
        """Reads the file up to an entry that a kill has cut off, and the tables of an older checkpoint."""
        self._length = 0
        with contextlib.suppress(FileNotFoundError, EOFError, pickle.UnpicklingError), path.open("rb") as file:
            while True:
                table, key, value = pickle.load(file)  # noqa: S301
                getattr(self, table)[key] = value
                self._length = file.tell()
        for table in TABLES:
            for key, value in checkpoint.get(table, {}).items():
                self.note(table, key, value)
