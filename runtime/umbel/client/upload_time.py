"""How long this silo's next upload will take, by its earlier transfers."""

from __future__ import annotations


class UploadTime:
    """The estimate for a silo's next upload. Until there has been one, it assumes the speed of the last download."""

    def __init__(self) -> None:
        self._download = 0.0  # seconds for each byte
        self._upload: float | None = None

    def seconds(self, length: int) -> float:
        return self._download * length if self._upload is None else self._upload

    def downloaded(self, length: int, seconds: float) -> None:
        self._download = seconds / max(1, length)

    def uploaded(self, seconds: float) -> None:
        self._upload = seconds

    def missed(self, seconds: float) -> None:
        """An upload was not finished after this time. The next one gets at least twice as long."""
        self._upload = max(2 * seconds, self._upload or 0.0)
