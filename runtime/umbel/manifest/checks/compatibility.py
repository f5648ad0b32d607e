"""The table of settings that are incompatible with a strategy. Other combinations are checked in `consistency`.

The manifest's refusals, the CRD's rules (hack/crdgen.py) and the matrix in docs/reference/algorithms.md come from
`CONFLICTS`, so they have the same verdicts and the same words. A combination belongs here only if it can never give a
correct result. One that merely might not belongs in `risks`.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from operator import attrgetter

from pydantic.alias_generators import to_snake

from umbel.manifest import strategies
from umbel.manifest.errors import Fault
from umbel.manifest.fields.job import Spec
from umbel.manifest.fields.rounds import MAX_SILOS
from umbel.manifest.traits import Trait

# `Spec.test_silos`, `only_evaluates` and `quorum_silos` in CEL: the first and the last as their numbers.
TEST_SILOS = "size(self.silos.filter(s, has(s.role) && s.role == 'Evaluate'))"
ONLY_EVALUATES = f"(size(self.silos) > 0 && {TEST_SILOS} == size(self.silos))"
QUORUM_SILOS = f"(size(self.silos) - ({ONLY_EVALUATES} ? 0 : {TEST_SILOS}))"


@dataclass(frozen=True, slots=True)
class Setting:
    """A setting that a manifest may have.

    Attributes:
        title: The setting's name in the manual.
        holds: Tests whether a spec has the setting.
        cel: The same test in CEL, where ``self`` is the spec.
    """

    title: str
    holds: Callable[[Spec], bool]
    cel: str


@dataclass(frozen=True, slots=True)
class Conflict:
    """A combination of settings that is refused.

    Attributes:
        field: The path below spec that the error names.
        fault: The error text, with ``%s`` for the strategy's name.
        simulated: Whether a simulation is refused too. False if a simulation, which has no real members, supports the
            combination.
    """

    strategies: tuple[str, ...]
    setting: Setting
    field: str
    fault: str
    remedy: str
    simulated: bool = True

    def refusal(self, strategy: str) -> Fault:
        return Fault(f"spec.{self.field}", self.fault % strategy, self.remedy)


def equals(path: str, value: str) -> Setting:
    read = attrgetter(to_snake(path))
    return Setting(
        f"{path}: {value}", lambda spec: read(spec) == value, f"has(self.{path}) && self.{path} == '{value}'"
    )


def _drops_values(spec: Spec) -> bool:
    """Whether the strategy drops values. A TrimmedMean whose rounds are too small to trim anything is a plain mean."""
    trim = strategies.complete(spec.strategy.name, spec.strategy.parameters).get("trim", 1.0)
    return trim * (spec.rounds.updates or len(spec.silos) or MAX_SILOS) >= 1


_DROPS_VALUES = (
    " && ".join(f"self.strategy.name != '{name}'" for name in strategies.OWNERS["trim"])
    + f" || ('trim' in self.strategy.parameters ? self.strategy.parameters['trim'] : {strategies.TRIM.default})"
    f" * double(has(self.rounds.updates) ? self.rounds.updates : size(self.silos) > 0 ? size(self.silos) : {MAX_SILOS})"
    " >= 1.0"
)

SYNCHRONOUS = equals("rounds.mode", "Synchronous")
TOPK = equals("compression.updates", "TopK")
SPOOL = equals("server.spool", "Encrypted")
POOL = Setting("pool", lambda spec: spec.pool is not None, "has(self.pool)")
PRIVATE_PARAMETERS = Setting(
    "model.localParameters", lambda spec: bool(spec.model.local_parameters), "size(self.model.localParameters) > 0"
)
WEIGHTS = Setting("strategy.weights", lambda spec: spec.strategy.weights is not None, "has(self.strategy.weights)")
SUMS_ONLY = Setting(
    "privacy.allowIndividualRelease: false",
    lambda spec: not spec.privacy.allow_individual_release,
    "!self.privacy.allowIndividualRelease",
)
SEVERAL_UPDATES = Setting(
    "rounds.updates", lambda spec: spec.rounds.updates != 1, "!has(self.rounds.updates) || self.rounds.updates != 1"
)


def _forced() -> Iterator[Conflict]:
    """Yields a conflict for each value other than the one that a strategy forces."""
    for path, values in strategies.CHOICES.items():
        for forced in values:
            names = tuple(name for name, profile in strategies.STRATEGIES.items() if profile.forces.get(path) == forced)
            for other in (value for value in values if names and value != forced):
                fault = f"{other} is incompatible with strategy %s"
                yield Conflict(names, equals(path, other), path, fault, f"use {forced}, or remove it")


CONFLICTS = (
    Conflict(
        strategies.having(Trait.SINGLE_UPDATES),
        SUMS_ONLY,
        "strategy.name",
        f"%s {Trait.SINGLE_UPDATES.value}",
        "set spec.privacy.allowIndividualRelease: true, or use `umbel simulate`",
        simulated=False,
    ),
    Conflict(
        strategies.having(Trait.EVERY_UPDATE),
        SYNCHRONOUS,
        "rounds.mode",
        "Synchronous is incompatible with strategy %s",
        "use Buffered",
        simulated=False,  # a simulation sets the mode and the number of updates itself
    ),
    Conflict(
        strategies.having(Trait.EVERY_UPDATE),
        SEVERAL_UPDATES,
        "rounds.updates",
        f"is not 1, and strategy %s {Trait.EVERY_UPDATE.value}",
        "use 1",
        simulated=False,
    ),
    Conflict(
        strategies.having(Trait.DROPS_EXTREMES),
        replace(
            TOPK, holds=lambda spec: TOPK.holds(spec) and _drops_values(spec), cel=f"{TOPK.cel} && ({_DROPS_VALUES})"
        ),
        "compression.updates",
        "TopK is incompatible with strategy %s, which would drop the few values that are sent as outliers",
        "use Int8 or BFloat16, or change spec.strategy.name",
    ),
    Conflict(
        strategies.having(Trait.PERSONAL_MODEL),
        PRIVATE_PARAMETERS,
        "model.localParameters",
        f"%s {Trait.PERSONAL_MODEL.value}, which has no private part",
        "remove it, or use another strategy",
    ),
    Conflict(
        strategies.having(Trait.MEMBER_COUNT),
        POOL,
        "pool",
        f"is incompatible with strategy %s, which {Trait.MEMBER_COUNT.value}",
        "use spec.silos, another strategy, or `umbel simulate`",
        simulated=False,
    ),
    Conflict(
        tuple(
            name
            for name, profile in strategies.STRATEGIES.items()
            if profile.forces.get("strategy.weighting") == "Uniform"
        ),
        WEIGHTS,
        "strategy.weights",
        "is incompatible with strategy %s, in which all silos have the same weight",
        "remove it, or use another strategy",
    ),
    *(
        Conflict(
            strategies.having(trait),
            SPOOL,
            "server.spool",
            f"Encrypted is incompatible with strategy %s, which {trait.value} and needs whole vectors in memory",
            "remove it, or use another strategy",
        )
        for trait in (Trait.SINGLE_UPDATES, Trait.SILO_STATE)
    ),
    *(
        Conflict(
            strategies.having(Trait.SILO_STATE),
            equals(field, "Int4"),
            field,
            "Int4 is incompatible with strategy %s, which has client-side logic",
            "use Int8, or another strategy",
        )
        for field in ("compression.updates", "compression.model")
    ),
    *_forced(),
)


def refusals(spec: Spec, *, simulated: bool = False) -> Iterator[Fault]:
    """Yields a fault for each setting that is incompatible with the job's strategy."""
    name = spec.strategy.name
    for conflict in CONFLICTS:
        if name in conflict.strategies and (conflict.simulated or not simulated) and conflict.setting.holds(spec):
            yield conflict.refusal(name)
