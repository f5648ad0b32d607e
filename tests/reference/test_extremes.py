"""The reference's result also comes out with several tensors and dtypes, few members, and extreme parameters.

In the reference, TopK and the server's noise work on the blocks of a single tensor, so these axes have cases of their
own. `PROTECTED` combines them with the other codecs, with masks, and with the silos' noise.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from reference import problem
from reference.cases import PARAMETERS, Case, draw
from reference.comparing import check, no_waiting_for_the_disk  # noqa: F401, a fixture

from umbel.algorithms.adaptive import STEPS, Adaptive
from umbel.algorithms.algorithm import Algorithm
from umbel.algorithms.fednova import FedNova
from umbel.algorithms.robust import Krum
from umbel.manifest import strategies

SLOW = {"beta1": 0.0, "tau": 0.01, "biasCorrection": 0, "serverLearningRate": 0.02}
FAST = {"beta1": 0.95, "tau": 1.0, "biasCorrection": 1, "serverLearningRate": 1.5}
RATE = {"clientLearningRate": problem.RATE}
# A low and a high value of each parameter. The server's learning rate has them for all algorithms.
EXTREMES: dict[str, tuple[dict[str, float], dict[str, float]]] = {
    "FedAvg": ({}, {}),
    "FedAvgM": ({"momentum": 0.0}, {"momentum": 0.95}),
    "DiLoCo": ({"momentum": 0.0}, {"momentum": 0.95}),
    "FedAdagrad": (SLOW, FAST),
    "FedYogi": ({**SLOW, "beta2": 0.1}, {**FAST, "beta2": 0.999}),
    "FedAdam": ({**SLOW, "beta2": 0.1}, {**FAST, "beta2": 0.999}),
    "FedProx": ({"mu": 0.001}, {"mu": 5.0}),
    "FedNova": ({"momentum": 0.0, "mu": 2.0, "cap": 1, **RATE}, {"momentum": 0.9, "mu": 0.0, "cap": 100}),
    "q-FedAvg": ({"q": 0.0, **RATE}, {"q": 5.0, **RATE}),
    "Median": ({}, {}),
    "TrimmedMean": ({"trim": 0.0}, {"trim": 0.45}),
    "Krum": ({"faulty": 0}, {"faulty": 1}),
    "MultiKrum": ({"faulty": 0, "kept": 1}, {"faulty": 1, "kept": 4}),
    "FedAsync": ({"a": 0.0}, {"a": 4.0}),
    "SCAFFOLD": (RATE, RATE),
    "Ditto": ({"lambda": 0.0}, {"lambda": 5.0}),
    "APFL": ({"alpha": 0.0}, {"alpha": 1.0}),
    "FedDyn": ({"alpha": 0.01}, {"alpha": 3.0}),
}
AXES: dict[str, tuple[Any, ...]] = {  # in the order of the fields
    "algorithm": tuple(name for name in EXTREMES if name != "FedAsync"),
    "event": ("straggler", "server restart after the checkpoint"),
    "dtype": ("float32", "float64"),
    "buffers": (False, True),
    "keep": (False, True),
    "level": ("low", "high"),
    "sampled": (False, True),
}


@dataclass(frozen=True)
class Extreme(Case):
    """``sampled``: only five of the six silos are selected for a round."""

    earlier_rules: bool = True
    level: str = "high"
    sampled: bool = False

    mixed = True
    rescale_cap = 1.25

    @property
    def parameters(self) -> dict[str, float]:
        high = self.level == "high"
        return {"serverLearningRate": 1.5 if high else 0.2, **EXTREMES[self.algorithm][high]}

    @property
    def updates(self) -> int:
        return min(super().updates, len(problem.SILOS) - self.sampled)

    def manifest(self) -> dict[str, Any]:
        manifest = super().manifest()
        manifest["spec"]["app"]["config"]["mixed"] = True
        manifest["spec"]["rounds"] |= {"quorum": min(5, self.updates), "rescaleCap": self.rescale_cap}
        if self.mode == "Synchronous":
            manifest["spec"]["rounds"]["overSelection"] = 1
        return manifest


CASES = [*draw(AXES, Extreme), *(Extreme("FedAsync", mode="Buffered", level=it) for it in AXES["level"])]
PROTECTED = [
    Extreme("FedNova", "straggler", masks="Quorum", level="low", weights=True),
    Extreme("q-FedAvg", masks="Quorum", buffers=True),
    Extreme("SCAFFOLD", "server restart after the checkpoint", masks="Quorum", sampled=True),
    Extreme("FedAdam", codec="Int8", model_codec="BFloat16", sampled=True),
    Extreme("DiLoCo", "straggler", codec="Int4", model_codec="Int4", level="low", sampled=True),
    Extreme("Ditto", codec="BFloat16", model_codec="Int8", level="low", weights=True),
    Extreme("FedYogi", noise="Example", keep=True, sampled=True),
]


@pytest.mark.parametrize("case", [*CASES, *PROTECTED], ids=str)
def test_a_job_gives_the_result_of_the_reference(case: Extreme, tmp_path: Path) -> None:
    check(case, tmp_path)


def test_each_parameter_has_a_low_and_a_high_value() -> None:
    assert EXTREMES.keys() == PARAMETERS.keys()
    for name, profile in strategies.STRATEGIES.items():
        low, high = (Extreme(name, level=level).parameters for level in AXES["level"])
        assert all(low[key] != high[key] for key in profile.parameters.keys() - RATE.keys()), name


def test_a_capped_straggler_is_counted(tmp_path: Path) -> None:
    rounds = check(Extreme(event="straggler"), tmp_path).board.rounds
    assert [it.get("departures") for it in rounds] == [None, {"rescaleCap": 1}, None, None]


# ---- mistakes of one line, which a model of one tensor with mild parameters would hide

SELECT, STATE, STEP = Krum.select, Adaptive.state, Adaptive.step


def without_faulty(self: Krum, updates: Any) -> list[int]:
    return SELECT(Krum({**self.parameters, "faulty": 0}), updates)


MISTAKES = {
    "Krum ignores `faulty`": (Extreme("Krum"), (Krum, "select", without_faulty)),
    "FedNova's length ignores momentum": (Extreme("FedNova"), (FedNova, "length", lambda self, steps: steps)),
    "a restart loses Adam's step count": (
        Extreme("FedAdam", "server restart after the checkpoint"),
        (Adaptive, "state", lambda self: {name: it for name, it in STATE(self).items() if name != STEPS}),
    ),
    "the moments of the second dtype overlap the first": (
        Extreme("FedAdam"),
        (Adaptive, "step", lambda self, aggregate, mean, where: STEP(self, aggregate, mean, slice(len(mean)))),
    ),
    "an algorithm's step ignores its block": (
        Extreme("SCAFFOLD"),
        (Algorithm, "step", lambda self, aggregate, mean, where: self._change[: len(mean)]),
    ),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_mistake_is_found(mistake: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    case, patch = MISTAKES[mistake]
    check(case, tmp_path / "sound")
    monkeypatch.setattr(*patch)
    with pytest.raises(AssertionError):
        check(case, tmp_path / "broken")
