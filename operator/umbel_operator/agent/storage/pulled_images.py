"""Records which images the agent has pulled, so that `umbel agent prune` removes no others."""

import contextlib
from pathlib import Path

from pydantic import BaseModel

from umbel_operator.agent.storage.directory import write
from umbel_operator.api.names import short_hash

FOLDER = "pulled-images"


class PulledImage(BaseModel, frozen=True):
    """An image that the engine ``program`` did not have before the Unix time ``time``."""

    program: str
    image: str
    time: float

    def record(self, state_dir: Path) -> None:
        """Writes one file per image, because clients pull concurrently. Raises OSError."""
        (state_dir / FOLDER).mkdir(mode=0o700, exist_ok=True)
        write(self._path(state_dir), self.model_dump_json())

    def forget(self, state_dir: Path) -> None:
        self._path(state_dir).unlink(missing_ok=True)

    def _path(self, state_dir: Path) -> Path:
        return state_dir / FOLDER / f"{short_hash(self.program, self.image)}.json"


def read_pulled_images(state_dir: Path, program: str) -> list[PulledImage]:
    """Returns the images that were pulled with this engine. Damaged records are skipped. Raises OSError."""
    images = []
    for path in sorted((state_dir / FOLDER).glob("*.json")):
        with contextlib.suppress(ValueError):
            images.append(PulledImage.model_validate_json(path.read_bytes()))
    return [pulled for pulled in images if pulled.program == program]
