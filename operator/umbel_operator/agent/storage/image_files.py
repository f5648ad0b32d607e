"""The image files that the agent has pulled for Slurm jobs.

image-files/<hash>.name   the image's name, written before the pull
image-files/<hash>.sif    the image, once it is complete
"""

import hashlib
from dataclasses import dataclass
from pathlib import Path

from umbel_operator.agent.storage.directory import write

FOLDER = "image-files"


@dataclass(frozen=True, slots=True)
class ImageFile:
    """The file for an image, which may not exist yet."""

    image: str
    path: Path

    @staticmethod
    def of(state_dir: Path, image: str, client: str) -> ImageFile:
        """Clients share the file of an image with a digest. A tag may move, so each client pulls it again."""
        key = image if "@sha256:" in image else f"{image} {client}"
        name = hashlib.sha256(key.encode()).hexdigest()  # in full, because the file's code runs unchecked
        return ImageFile(image, state_dir / FOLDER / f"{name}.sif")

    @property
    def name_file(self) -> Path:
        return self.path.with_suffix(".name")

    def record(self) -> None:
        """Raises OSError."""
        self.path.parent.mkdir(mode=0o700, exist_ok=True)
        write(self.name_file, self.image)

    def contents(self) -> list[Path]:
        """Returns the image's file, and what interrupted pulls have left."""
        return [path for path in self.path.parent.glob(f"{self.path.stem}.*") if path != self.name_file]

    def remove(self) -> None:
        """Raises OSError."""
        for path in (*self.contents(), self.name_file):
            path.unlink(missing_ok=True)


def list_image_files(state_dir: Path) -> list[ImageFile]:
    """Raises OSError."""
    name_files = sorted((state_dir / FOLDER).glob("*.name"))
    return [ImageFile(file.read_text(errors="replace"), file.with_suffix(".sif")) for file in name_files]
