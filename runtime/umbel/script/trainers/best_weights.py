"""What a silo knows about its trainer's best weights, for the closing round; see `umbel.rounds.scripts`."""

import contextlib
import json
import os
from collections.abc import Callable, Sequence
from pathlib import Path

from umbel.common.contracts.closing_round import LOST_BEST, NO_GLOBAL_MODEL
from umbel.script.trainers.best_files import BestFiles

ROUNDS = "rounds.json"  # in our checkpoint


class BestWeights:
    """Keeps a trainer's best weights through restarts, and tells which round's global model they are.

    Attributes:
        list_paths: Returns the files or folders in which the trainer has them now. Its adapter sets this function.
    """

    def __init__(self) -> None:
        self.list_paths: Callable[[], Sequence[str]] = tuple
        self.files = BestFiles()
        self._round_by_digest: dict[str, int] = {}  # of each global model that the trainer has had
        self._knows_all_rounds = True
        self._are_missing = False

    def note_model(self, digest: bytes, round_: int) -> None:
        self._round_by_digest[digest.hex()] = round_

    def save(self, checkpoint: Path) -> bool:
        """Adds the rounds and the best files to a checkpoint. Returns whether the files were copied. Raises OSError."""
        (checkpoint / ROUNDS).write_text(json.dumps([self._round_by_digest, self._knows_all_rounds]))
        return self.files.save(self._list_local_paths(), checkpoint)

    def restore(self, checkpoint: Path) -> None:
        # A checkpoint of 0.6.0 has neither, and the disk may be full. `check_files` finds out whether that matters.
        self._knows_all_rounds = False
        with contextlib.suppress(OSError):
            self._round_by_digest, self._knows_all_rounds = json.loads((checkpoint / ROUNDS).read_bytes())
            self.files.restore(checkpoint)

    def check_files(self) -> None:
        """Notes whether the best files are missing. Call it at the training's end, before the script deletes them."""
        self._are_missing = not all(map(os.path.exists, self._list_local_paths()))

    def find_round(self, digest: bytes, last_digest: bytes) -> int:
        """Returns the round of the weights with this digest, or one of the values in `closing_round`."""
        if self._are_missing and digest == last_digest:
            return LOST_BEST
        return self._round_by_digest.get(digest.hex(), NO_GLOBAL_MODEL if self._knows_all_rounds else 0)

    def _list_local_paths(self) -> list[str]:
        return [path for path in self.list_paths() if "://" not in path]
