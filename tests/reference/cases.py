"""Draws jobs so that every pair of values of two axes occurs in one of them. A new feature adds its axis here."""

import itertools
import random
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from reference import problem, study

ADAPTIVE = {"serverLearningRate": 0.1, "beta1": 0.8, "tau": 0.05}
PARAMETERS: dict[str, dict[str, float]] = {
    "FedAvg": {},
    "FedAvgM": {"momentum": 0.5},
    "DiLoCo": {"momentum": 0.5},
    "FedAdagrad": ADAPTIVE,
    "FedYogi": {**ADAPTIVE, "beta2": 0.9},
    "FedAdam": {**ADAPTIVE, "beta2": 0.9},
    "FedProx": {"mu": 0.7},
    "FedNova": {},
    "q-FedAvg": {"q": 0.7},
    "Median": {},
    "TrimmedMean": {"trim": 0.25},
    "Krum": {"faulty": 0},
    "MultiKrum": {"faulty": 0, "kept": 3},
    "FedAsync": {"a": 0.8},
    "SCAFFOLD": {"clientLearningRate": problem.RATE},
    "Ditto": {"lambda": 0.6},
    "APFL": {"alpha": 0.25},
    "FedDyn": {"alpha": 0.3},  # the example of a user's own
}
PAPERS_STEPS = {"FedNova": {"cap": 100}, "q-FedAvg": {"q": 0.01, "clientLearningRate": problem.RATE}}
SINGLE_UPDATES = ("Median", "TrimmedMean", "Krum", "MultiKrum", "FedAsync")
MORE_THAN_AN_UPDATE = ("q-FedAvg", "FedNova", "SCAFFOLD", "Ditto", "APFL", "FedDyn")
CRASHES = ("in training", "before the checkpoint", "after the checkpoint", "in the evaluation", "before the release")
PREPARATIONS: dict[str, dict[str, Any]] = {
    "usual": {"scaling": True, "classCounts": "outcome", "file": "rows.csv"},
    "vocabulary": {"vocabulary": {"candidates": list(study.WORDS), "size": study.CHOSEN}, "file": "notes.txt"},
    "program": {"program": "reference.reading:program", "client": "reference.reading:questions"},
    "analysis": {"analysis": True},
}
STUDY: dict[str, tuple[Any, ...]] = {
    "data": (False, True),
    "prepare": ("", *PREPARATIONS),
    "test_silos": ("", problem.TEST_SILOS[0], problem.TEST_SILOS),
    "by_silo": (False, True),
}
AXES: dict[str, tuple[Any, ...]] = {
    "algorithm": tuple(PARAMETERS),
    "event": (
        *("nothing", "straggler", "refused update", "abandoned attempt", "full disk", "lost acknowledgement"),
        *("client restart", *(f"server restart {phase}" for phase in CRASHES)),
    ),
    "mode": ("Synchronous", "Buffered"),
    "codec": ("None", "BFloat16", "Int8", "Int4", "TopK"),
    "model_codec": ("None", "BFloat16", "Int8", "Int4"),
    "dtype": ("float32", "float64", "float16", "bfloat16"),
    "buffers": (False, True),
    "private": (False, True),
    "gradients": (False, True),
    "keep": (False, True),
    "masks": ("", "Quorum", "Everyone"),
    "noise": ("", "Member", "Example"),
    "continued": (False, True),
    "weights": (False, True),
    "spool": (False, True),
    "site_weights": (False, True),
    **STUDY,
    "earlier_rules": (False, True),
}
# The pairs that the manual rules out, with what the refusal has to name beside the algorithm, the masks or the noise.
REFUSED = {
    (("algorithm", "FedAsync"), ("mode", "Synchronous")): "spec.rounds.mode",
    (("algorithm", "Median"), ("codec", "TopK")): "spec.compression.updates",
    (("algorithm", "TrimmedMean"), ("codec", "TopK")): "spec.compression.updates",
    (("algorithm", "Ditto"), ("private", True)): "spec.model.localParameters",
    (("algorithm", "APFL"), ("private", True)): "spec.model.localParameters",
    (("algorithm", "q-FedAvg"), ("masks", "Everyone")): "spec.strategy.name",
    **{
        (setting, ("masks", level)): field
        for level in ("Quorum", "Everyone")
        for setting, field in (
            (("mode", "Buffered"), "spec.rounds.mode"),
            *((("codec", codec), "spec.compression.updates") for codec in AXES["codec"][1:]),
            (("model_codec", "Int4"), "spec.compression.model"),
            *((("algorithm", name), "spec.strategy.name") for name in SINGLE_UPDATES),
        )
    },
    **{
        (("algorithm", name), ("noise", unit)): "spec.strategy.name"
        for unit in ("Member", "Example")
        for name in MORE_THAN_AN_UPDATE
    },
    **{
        (("algorithm", name), (axis, "Int4")): f"spec.compression.{field}"
        for name in ("SCAFFOLD", "Ditto", "APFL", "FedDyn")
        for axis, field in (("codec", "updates"), ("model_codec", "model"))
    },
    (("buffers", True), ("noise", "Member")): "is a buffer",
    **{(("algorithm", name), ("noise", "Member")): "spec.strategy.name" for name in SINGLE_UPDATES},
    **{(("masks", level), ("noise", "Member")): "spec.privacy.secureAggregation" for level in ("Quorum", "Everyone")},
    **{(("noise", unit), ("continued", True)): "spec.continueFrom" for unit in ("Member", "Example")},
    **{
        (setting, ("weights", True)): "spec.strategy.weights"
        for setting in (
            *(("algorithm", name) for name in (*SINGLE_UPDATES, "q-FedAvg", "SCAFFOLD", "FedDyn")),
            ("masks", "Everyone"),
            ("noise", "Member"),
        )
    },
    **{
        (setting, ("spool", True)): "spec.server.spool"
        for setting in (
            *(("algorithm", name) for name in (*SINGLE_UPDATES, "SCAFFOLD", "Ditto", "APFL", "FedDyn")),
            ("mode", "Buffered"),
            *(("masks", level) for level in ("Quorum", "Everyone")),
        )
    },
    (("data", False), ("prepare", "usual")): "spec.data.features",
    (("test_silos", problem.TEST_SILOS[0]), ("by_silo", False)): "spec.results.bySilo",
    **{(("private", True), ("test_silos", it)): "spec.model.localParameters" for it in AXES["test_silos"][1:]},
    **{
        (("noise", unit), (axis, value)): field
        for unit in ("Member", "Example")
        for axis, field in (("prepare", "prepare"), ("test_silos", "role: Evaluate"), ("by_silo", "results.bySilo"))
        for value in AXES[axis][1:]
    },
}


@dataclass(frozen=True)
class Case:
    """``continued``: another job has done the first round. ``data``: the job declares its features and classes."""

    algorithm: str = "FedAvg"
    event: str = "nothing"
    mode: str = "Synchronous"
    codec: str = "None"
    model_codec: str = "None"
    dtype: str = "float32"
    buffers: bool = False
    private: bool = False
    gradients: bool = False
    keep: bool = False
    masks: str = ""
    noise: str = ""
    continued: bool = False
    weights: bool = False
    spool: bool = False
    site_weights: bool = False
    data: bool = False
    prepare: str = ""
    test_silos: str = ""
    by_silo: bool = False
    earlier_rules: bool = False  # it names Rescale, and the steps of the papers of FedNova and q-FedAvg

    script = False  # train.py takes the client's place; see test_script.py
    initial = False  # spec.evaluation.initial; see test_initial_evaluation.py
    mixed = False  # the model has several tensors, of two dtypes
    rescale_cap = 4.0
    max_participations = 0  # see test_participations.py

    def __str__(self) -> str:
        return "-".join(axis if value is True else value for axis, value in vars(self).items() if value)

    @property
    def parameters(self) -> dict[str, float]:
        papers = PAPERS_STEPS.get(self.algorithm, {}) if self.earlier_rules else {}
        return {"serverLearningRate": 0.3 if self.gradients else 0.9, **PARAMETERS[self.algorithm], **papers}

    @property
    def rescales(self) -> bool:
        return (
            self.earlier_rules and self.algorithm not in ("FedNova", "SCAFFOLD", "FedDyn") and self.masks != "Everyone"
        )

    @property
    def silos(self) -> str:
        return problem.SILOS + self.test_silos

    @property
    def updates(self) -> int:
        return 1 if self.algorithm == "FedAsync" else 4 if self.mode == "Buffered" else len(problem.SILOS)

    @property
    def min_cohort(self) -> int:
        return min(3, self.updates)

    @property
    def uniform(self) -> bool:
        """Noise for members needs equal weights, and masks do in half precision."""
        return self.noise == "Member" or (bool(self.masks) and self.dtype in ("float16", "bfloat16"))

    @property
    def metric(self) -> str:
        return "accuracy" if self.noise else "loss"

    @property
    def total(self) -> int:
        return 8 if self.updates == 1 else 4

    def manifest(self) -> dict[str, Any]:
        config = {name: getattr(self, name) for name in ("dtype", "buffers", "private", "gradients", "metric")}
        spec: dict[str, Any] = {
            "app": {"client": "quadratic:app", "config": config},
            "seed": 0,
            "strategy": {"name": self.algorithm, "parameters": self.parameters},
            "rounds": {"total": self.total, "mode": self.mode, "updates": self.updates, "quorum": min(4, self.updates)},
            "compression": {"updates": self.codec, "model": self.model_codec},
            "model": {
                "localParameters": ["head"] * self.private,
                **({"keep": {"metric": self.metric}} if self.keep else {}),
            },
            "privacy": {"allowIndividualRelease": True, "allowSmallCohort": True, "minCohort": self.min_cohort},
            **self.study(),
        }
        spec["privacy"]["minExamples"] = 1  # so that all digits are published, and can be compared
        if self.rescales:
            spec["rounds"]["partialUpdates"] = "Rescale"
        if self.masks:
            spec["privacy"]["secureAggregation"] = self.masks
        if self.masks == "Everyone":
            del spec["rounds"]["quorum"]
        if self.noise:
            budget = {"epsilon": problem.EPSILON, "delta": problem.DELTA, "clip": problem.CLIP, "accounting": "Renyi"}
            spec["privacy"]["differentialPrivacy"] = {"unit": self.noise, **budget}
            spec["metrics"] = [{"name": "accuracy", "min": 0, "max": 1, "better": "Higher"}]
        if self.initial:
            spec["evaluation"] = {"initial": True}
        if self.spool:
            spec["server"] = {"spool": "Encrypted"}
        if self.continued:
            spec["continueFrom"] = "earlier"
        if self.weights:
            spec["strategy"]["weights"] = problem.WEIGHTS
        elif self.uniform:
            spec["strategy"]["weighting"] = "Uniform"
        if self.algorithm == "FedDyn":
            spec["strategy"]["name"] = "feddyn:FedDyn"  # its `forces` give the weighting and the partial updates
            if self.masks or self.noise:  # unless the silos have to approve them
                spec["strategy"]["weighting"], spec["rounds"]["partialUpdates"] = "Uniform", "AsIs"
        return {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "job"}, "spec": spec}

    def study(self) -> dict[str, Any]:
        roles = {name: {"role": "Evaluate"} for name in self.test_silos}
        spec: dict[str, Any] = {"silos": [{"name": it, "dataset": it, **roles.get(it, {})} for it in self.silos]}
        if self.data:
            spec["data"] = {"features": list(study.FEATURES), "classes": list(study.CLASSES)}
        if self.prepare:
            spec["prepare"] = {"fromModel": True} if self.continued else PREPARATIONS[self.prepare]
        if self.prepare == "analysis" and not self.continued:
            spec["analysis"] = {"columns": {"age": {}}, "steps": [{"describe": {}}], "results": "Exact"}
        if self.by_silo:
            spec["results"] = {"bySilo": True}
        return spec


def all_pairs(axes: dict[str, tuple[Any, ...]] = AXES) -> list[Any]:
    values = [[(axis, value) for value in of_axis] for axis, of_axis in axes.items()]
    return [pair for one, other in itertools.combinations(values, 2) for pair in itertools.product(one, other)]


def pairs_of(case: Case) -> set[Any]:
    return set(itertools.combinations(vars(case).items(), 2))


def runs(case: Case) -> bool:
    """Beside the `REFUSED` pairs, weights are refused with masks and half precision. And under masks, a silo with its
    site's weight joins only a job that sets the weights, and test silos need results by silo."""
    joins = not (case.site_weights and case.masks) or case.weights or case.uniform
    consents = not (case.test_silos and case.masks) or case.by_silo
    return joins and consents and pairs_of(case).isdisjoint(REFUSED) and not (case.weights and case.uniform)


def draw(
    axes: dict[str, tuple[Any, ...]],
    kind: type[Any] = Case,
    earlier: Sequence[Case] = (),
    refused: Iterable[Any] = REFUSED,
    runs: Callable[[Any], bool] = runs,
) -> list[Any]:
    """Each pair that is still missing gets a job whose other values are random."""
    choose, seen, cases = random.Random(0).choice, set(refused).union(*map(pairs_of, earlier)), list(earlier)
    for pair in all_pairs(axes):
        while pair not in seen:
            if runs(case := kind(**{axis: choose(values) for axis, values in axes.items()} | dict(pair))):
                cases.append(case)
                seen |= pairs_of(case)
    return cases


def draw_all() -> list[Case]:
    """Tables and test silos make a job slower, so only those jobs get them in which they bring a new pair."""
    choose, seen, cases = random.Random(0).choice, set(), []
    for plain in draw({axis: values for axis, values in AXES.items() if axis not in STUDY}):
        studies = [replace(plain, **{axis: choose(values) for axis, values in STUDY.items()}) for _ in range(8)]
        cases.append(max(filter(runs, [plain, *studies]), key=lambda case: len(pairs_of(case) - seen)))
        seen |= pairs_of(cases[-1])
    return draw(AXES, earlier=cases)
