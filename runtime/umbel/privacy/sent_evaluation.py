"""Keeps a silo's last noisy evaluation, so that a repeated task gets the same values and costs no budget."""

import json
from dataclasses import asdict, dataclass
from pathlib import Path

from umbel.common import files

FILE = "sent-evaluation.json"


@dataclass(frozen=True)
class SentEvaluation:
    """The noisy metrics of one model.

    Attributes:
        model_digest: The digest named in the task.
        model_sha256: The hex digest of the bytes that the silo received. Only secure aggregation needs it.
    """

    job_uid: str
    round: int
    model_digest: str
    model_sha256: str
    examples: int
    metrics: dict[str, float]

    @classmethod
    def load(cls, state: Path) -> SentEvaluation | None:
        """Returns None if there is none, or if it is damaged. The silo then evaluates again, and pays for that."""
        try:
            fields = json.loads((state / FILE).read_bytes())
            metrics = {name: float(value) for name, value in fields["metrics"].items()}
            sha256 = bytes.fromhex(fields["model_sha256"]).hex()
            return cls(**fields | {"metrics": metrics, "model_sha256": sha256, "examples": int(fields["examples"])})
        except OSError, ValueError, TypeError, KeyError, AttributeError:
            return None

    def save(self, state: Path) -> None:
        """Durably replaces the evaluation stored in the state directory.

        Raises:
            OSError: The file cannot be written.
        """
        files.replace(state / FILE, json.dumps(asdict(self)).encode(), durable=True)
