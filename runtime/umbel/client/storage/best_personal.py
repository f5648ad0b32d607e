"""Keeps the model that this silo evaluated in the job's best round, if that model is not simply the global one.

Under Ditto, APFL or private parameters, the metrics that choose the best round are measured on a different model in
each silo. A silo learns only from a later message whether a round was the best one. So it stores each model that it has
evaluated as a candidate, and renames the candidate when the server names its round.
"""

from collections.abc import Mapping
from pathlib import Path

from safetensors import SafetensorError, safe_open

from umbel.client.storage.tensor_files import read_tensors, write_tensors
from umbel.common import files
from umbel.common.contracts.continued_job import EarlierJob
from umbel.tensors.layout import FILE_METADATA, Array

BEST = "best-personal.safetensors"
CANDIDATE = "evaluated-personal.safetensors"


class BestPersonal:
    """The two files in one silo's state directory. All methods raise OSError."""

    def __init__(self, directory: Path, job_uid: str) -> None:
        self._best = directory / BEST
        self._candidate = directory / CANDIDATE
        self._uid = job_uid

    def take_over(self, earlier: EarlierJob) -> None:
        """Copies the best model of the job that this one continues."""
        source = earlier.state / BEST
        round_ = _round_of(source, earlier.uid)
        if round_ is not None:
            self._write(self._best, read_tensors(source)[0], round_)

    def propose(self, arrays: Mapping[str, Array], round_: int) -> None:
        """Stores the model that was evaluated for this round."""
        self._write(self._candidate, arrays, round_)

    def follow(self, best_round: int | None) -> None:
        """Makes the candidate the best model if the server has named its round."""
        if best_round is not None and _round_of(self._candidate, self._uid) == best_round:
            self._candidate.replace(self._best)
            files.sync(self._best.parent)

    def finish(self, best_round: int | None) -> None:
        """Leaves only the model of the best round. A silo that did not evaluate that round is left none."""
        self.follow(best_round)
        self._candidate.unlink(missing_ok=True)
        if best_round is None or _round_of(self._best, self._uid) != best_round:
            self._best.unlink(missing_ok=True)

    def _write(self, path: Path, arrays: Mapping[str, Array], round_: int) -> None:
        write_tensors(path, arrays, {**FILE_METADATA, "job_uid": self._uid, "round": str(round_)})


def _round_of(path: Path, job_uid: str) -> int | None:
    """Returns None if the file is missing or damaged, or belongs to another job."""
    try:
        with safe_open(str(path), framework="numpy") as file:
            metadata = file.metadata() or {}
    except FileNotFoundError, SafetensorError:
        return None
    return int(metadata["round"]) if metadata.get("job_uid") == job_uid else None
