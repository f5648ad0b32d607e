"""What `umbel agent try` and the process of a trial tell each other, wherever that process runs.

The request travels in an environment variable. The result is the last line of the output. After a whole training, the
line before it has the `TrialFacts`.
"""

import base64
import json
import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from umbel.common.contracts.gain_baselines import BaselineMetrics, MetricExtremes

MODULE = "umbel.runner.trial"
VARIABLE = "UMBEL_TRIAL"
RESULT = "umbel-trial-result: "
FACTS = "umbel-trial-facts: "
MODEL = "alone.safetensors"


@dataclass(frozen=True, slots=True)
class TrialRequest:
    """A request to run one silo's part of a job as a trial.

    The fields ``data``, ``state``, ``paths`` and ``secret_env`` correspond to the options of ``umbel client``.

    Attributes:
        train: Whether to run the whole training instead of a few steps.
        keeps: Whether to save the model and print the ``TrialFacts``.
        model_folder: Where to save the model. Defaults to ``state``.
    """

    manifest: Mapping[str, Any]
    silo: str
    train: bool
    data: str | None = None
    state: str = ""
    paths: Sequence[str] = ()
    secret_env: Sequence[str] = ()
    keeps: bool = False
    model_folder: str = ""
    needs_digest: bool = False  # it is to be shared
    table: Mapping[str, Any] = field(default_factory=dict)  # the settings that an analysis would get with its terms

    def encode(self) -> dict[str, str]:
        """Returns the variable. Its value has none of the characters that Kubernetes or a shell would interpret."""
        return {VARIABLE: base64.b64encode(zlib.compress(json.dumps(asdict(self)).encode())).decode()}

    @classmethod
    def decode(cls, value: str) -> TrialRequest:
        """Ignores fields that a later version has added."""
        given = json.loads(zlib.decompress(base64.b64decode(value)))
        return cls(**{name: given[name] for name in cls.__dataclass_fields__ if name in given})


@dataclass(frozen=True)
class TrialFacts:
    """What a full trial reports to the agent when it ends.

    Attributes:
        last: The last evaluation. It has no metrics if the trial never evaluated.
        no_digest_because: Why that evaluation has no data digest.
        extremes: The extremes over all evaluations, or None for a trial run by Umbel 0.7.
    """

    last: BaselineMetrics
    no_digest_because: str = ""
    has_model: bool = False
    extremes: MetricExtremes | None = None

    @property
    def text(self) -> str:
        return json.dumps(asdict(self))


def result_line(evaluations: Iterable[tuple[int, Mapping[str, float]]]) -> str:
    """Formats (round, metrics) pairs as the result line of a trial's output."""
    return RESULT + json.dumps(dict(evaluations))


def read_result(text: str) -> dict[int, dict[str, float]]:
    """Reads the metrics by round from what follows `RESULT`. The job's code can print anything. Raises ValueError."""
    try:
        rounds = json.loads(text).items()
        return {int(number): {name: float(value) for name, value in metrics.items()} for number, metrics in rounds}
    except (TypeError, AttributeError, OverflowError, RecursionError) as error:
        raise ValueError(str(error)) from None
