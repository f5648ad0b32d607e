"""What the trial of an analysis tells `umbel agent try`, in one line of its output."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any

PREFIX = "umbel-tried-analysis: "
NOT_READ = "not read"  # the fact that names what else is in the table's folder
MAYBE_COPIES = "maybe copies"  # and the parts that are read although their names are unlike the others'


def list_table_warnings(facts: Mapping[str, str], dataset: str) -> list[str]:
    """Returns a sentence for each of a table's facts that can mean other rows or values than the site has meant."""
    sentences = {
        NOT_READ: f"In the folder of {dataset}, these files were not read: ",
        MAYBE_COPIES: f"In the folder of {dataset}, these count as parts too, so remove them if they are copies: ",
    }
    return [start + facts[name] for name, start in sentences.items() if name in facts]


@dataclass(frozen=True, slots=True)
class TriedAnalysis:
    """The outcome of trying an analysis in one silo.

    Attributes:
        faults: Why the silo would refuse the job's questions.
        result: The result for this silo's rows alone, if there are no faults.
        sums: One sentence for each kind of sums that the job would send.
        facts: How the table was read.
    """

    faults: list[str] = field(default_factory=list)
    result: dict[str, Any] = field(default_factory=dict)
    sums: list[str] = field(default_factory=list)
    facts: dict[str, str] = field(default_factory=dict)

    @property
    def steps_without_result(self) -> list[int]:
        return [number for number, step in enumerate(self.result["steps"], 1) if "failed" in step]

    def to_line(self) -> str:
        return PREFIX + json.dumps(asdict(self))

    @classmethod
    def parse(cls, text: bytes) -> TriedAnalysis:
        """Reads what follows `PREFIX`, without the fields of a later release. Raises ValueError or TypeError."""
        fields = json.loads(text)
        return cls(**{name: fields[name] for name in cls.__dataclass_fields__ if name in fields})
