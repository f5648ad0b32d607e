"""Keeps a copy of the model with the best evaluation so far, if ``spec.model.keep`` asks for it.

The copy is a hard link to the model file of a checkpoint, which never changes. The state file names the best model.
Other copies, such as one that a crash has left, are removed when a round with a new best model is released.
"""

import os
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from umbel.common import files


class BestModel:
    """The stored copy of the best model. Its folder is created when the first copy is written."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def located(self, board: Mapping[str, Any]) -> dict[str, Any]:
        """Returns the saved released rounds with today's path of the best model. The folder may have been moved."""
        best = board.get("best")
        return {**board, "best": {**best, "path": str(self._folder / Path(best["path"]).name)}} if best else {**board}

    def keep(self, round: int, model: Path) -> Path:
        """Copies the model of ``round``, and returns the copy's path. The previous best model stays until `tidy`.

        Raises:
            OSError: The copy cannot be written.
        """
        self._folder.mkdir(exist_ok=True)
        kept = self._folder / f"model-{round:06d}.safetensors"
        with files.beside(kept, durable=True) as temporary:
            try:
                os.link(model, temporary)
            except OSError:  # a file system without links
                shutil.copyfile(model, temporary)
        return kept

    def tidy(self, best: Mapping[str, Any]) -> None:
        """Removes all copies except the best model. Call this method once the state file names that model."""
        if best:
            for path in self._folder.glob("*model-*"):
                if path.name != Path(best["path"]).name:
                    path.unlink(missing_ok=True)
