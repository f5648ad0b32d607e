"""The table of settings that are incompatible with secure aggregation, differential privacy, results by silo or the
spool.

As with `compatibility`, the manifest's refusals and the CRD's rules come from this one table.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from umbel.manifest import strategies
from umbel.manifest.checks.compatibility import POOL, QUORUM_SILOS, SPOOL, WEIGHTS, Setting, equals
from umbel.manifest.errors import Fault
from umbel.manifest.fields.job import Spec
from umbel.manifest.strategies import LEAST_THRESHOLD
from umbel.manifest.traits import Trait

COUNTED = ["accuracy", "precision", "recall", "auc"]  # the metrics of umbel.privacy.counts
MOST_MASKED = 128  # silos; each has a key and a mask for every other one


@dataclass(frozen=True, slots=True)
class Exclusion:
    """A setting that is incompatible with secure aggregation, differential privacy or the spool.

    Attributes:
        field: The path below spec that the error names.
        why: The reason, worded to continue a sentence that names the protection.
    """

    protection: Setting
    setting: Setting
    field: str
    why: str
    remedy: str

    def refusal(self) -> Fault:
        what = self.setting.title.removeprefix(f"{self.field}: ")
        fault = f"{what} is incompatible with spec.{self.protection.title}, {self.why}"
        return Fault(f"spec.{self.field}", fault, self.remedy)


def privacy_unit(unit: str) -> Setting:
    def holds(spec: Spec) -> bool:
        return spec.privacy.differential_privacy is not None and spec.privacy.differential_privacy.unit == unit

    cel = f"{NOISE.cel} && self.privacy.differentialPrivacy.unit == '{unit}'"
    return Setting(f"privacy.differentialPrivacy.unit: {unit}", holds, cel)


def _strategies(trait: Trait) -> Setting:
    names = strategies.having(trait)
    title = f"a strategy that {trait.value} ({', '.join(names)})"
    return Setting(title, lambda spec: spec.strategy.name in names, f"self.strategy.name in {list(names)}")


def _number(field: str, title: str, holds: Callable[[int, int], bool], cel: str) -> Setting:
    """A test of a field of spec.rounds against the number of silos, which are ``{0}`` and ``{1}`` in CEL."""

    def given(spec: Spec) -> bool:
        value = getattr(spec.rounds, field)
        return value is not None and holds(value, len(spec.quorum_silos))

    test = cel.format(f"self.rounds.{field}", QUORUM_SILOS)
    return Setting(title, given, f"has(self.rounds.{field}) && ({test})")


def _unbounded(path: str, name: Callable[[Spec], str | None]) -> Setting:
    def holds(spec: Spec) -> bool:
        bounded = {metric.name for metric in spec.metrics if metric.min is not None and metric.max is not None}
        return name(spec) is not None and name(spec) not in bounded

    bounded = f"self.metrics.exists(m, m.name == self.{path}.metric && has(m.min) && has(m.max))"
    return Setting("a metric without min and max", holds, f"has(self.{path}) && has(self.{path}.metric) && !{bounded}")


MASKS = Setting(
    "privacy.secureAggregation",
    lambda spec: spec.privacy.secure_aggregation is not None,
    "has(self.privacy.secureAggregation)",
)
EVERYONE = equals("privacy.secureAggregation", "Everyone")
NOISE = Setting(
    "privacy.differentialPrivacy",
    lambda spec: spec.privacy.differential_privacy is not None,
    "has(self.privacy.differentialPrivacy)",
)
MEMBER = privacy_unit("Member")
DP_SGD = Setting(
    "privacy.differentialPrivacy.unit: Example or Person",
    lambda spec: NOISE.holds(spec) and not MEMBER.holds(spec),
    f"{NOISE.cel} && self.privacy.differentialPrivacy.unit != 'Member'",
)
BOUND = Setting(
    "privacy.differentialPrivacy.maxParticipations",
    lambda spec: bool(spec.privacy.differential_privacy and spec.privacy.differential_privacy.max_participations),
    f"{NOISE.cel} && has(self.privacy.differentialPrivacy.maxParticipations)",
)
BY_SILO = Setting("results.bySilo", lambda spec: spec.results.by_silo, "self.results.bySilo")

_ENCODED = Setting(
    "an encoded update", lambda spec: spec.compression.updates != "None", "self.compression.updates != 'None'"
)
_SELECTOR = Setting("siloSelector", lambda spec: spec.silo_selector is not None, "has(self.siloSelector)")
_NO_POOL = Setting("a job with silos", lambda spec: spec.pool is None, "!has(self.pool)")
_CONTINUED = Setting("continuing a job", lambda spec: spec.continue_from is not None, "has(self.continueFrom)")
_ROSTER = Setting(
    "this number of silos",
    lambda spec: 0 < len(spec.quorum_silos) < LEAST_THRESHOLD or len(spec.silos) > MOST_MASKED,
    f"size(self.silos) > 0 && {QUORUM_SILOS} < {LEAST_THRESHOLD} || size(self.silos) > {MOST_MASKED}",
)
_OPTIONAL_AS_IS = [
    name for name, profile in strategies.STRATEGIES.items() if "rounds.partialUpdates" not in profile.forces
]
_PARTIAL = Setting(
    "partial work",
    lambda spec: (
        spec.rounds.partial_updates == "Rescale"
        or (spec.rounds.partial_updates == "AsIs" and spec.strategy.name in _OPTIONAL_AS_IS)
    ),
    "has(self.rounds.partialUpdates) && (self.rounds.partialUpdates == 'Rescale'"
    f" || self.rounds.partialUpdates == 'AsIs' && self.strategy.name in {_OPTIONAL_AS_IS})",
)
_STOPS = _unbounded("rounds.stopWhen", lambda spec: spec.rounds.stop_when.metric)
_KEEPS = _unbounded("model.keep", lambda spec: spec.model.keep.metric if spec.model.keep else None)

_OTHER_RANGES = Setting(
    f"a range other than 0 to 1 for {', '.join(COUNTED[:-1])} or {COUNTED[-1]}",
    lambda spec: any(
        None not in (metric.min, metric.max) and metric.name in COUNTED and metric.range != (0, 1)
        for metric in spec.metrics
    ),
    f"self.metrics.exists(m, has(m.min) && has(m.max) && m.name in {COUNTED} && !(m.min == 0.0 && m.max == 1.0))",
)

_LIST = "list the silos in spec.silos"
_OTHER = "use another strategy"
_RANGE = "set the metric's min and max in spec.metrics"
_NOT_NOISED = "which adds no noise to that number"


def _thresholds(field: str) -> Iterator[Exclusion]:
    minority = _number(
        field,
        "this number",
        lambda count, silos: count < LEAST_THRESHOLD or 2 * count <= silos,
        f"{{0}} < {LEAST_THRESHOLD} || 2 * {{0}} <= {{1}}",
    )
    why = f"which needs at least {LEAST_THRESHOLD} updates, from more than half of the silos"
    yield Exclusion(MASKS, minority, f"rounds.{field}", why, "raise it, or remove it")
    some = _number(field, "a number below that of the silos", lambda count, silos: count < silos, "{0} < {1}")
    yield Exclusion(EVERYONE, some, f"rounds.{field}", "which needs every silo", "remove it, or use Quorum")


EXCLUSIONS = (
    Exclusion(
        MASKS,
        equals("rounds.mode", "Buffered"),
        "rounds.mode",
        "whose masks belong to one round",
        "use Synchronous",
    ),
    Exclusion(MASKS, _strategies(Trait.SINGLE_UPDATES), "strategy.name", "which hides them", _OTHER),
    Exclusion(MASKS, _ENCODED, "compression.updates", "whose masked values cannot be compressed", "remove it"),
    Exclusion(
        MASKS,
        equals("compression.model", "Int4"),
        "compression.model",
        "under which each silo verifies the whole model",
        "use Int8",
    ),
    Exclusion(MASKS, _SELECTOR, "siloSelector", "for which every silo approves its peers", _LIST),
    Exclusion(MASKS, POOL, "pool", "since the devices of a pool have one key", _LIST),
    Exclusion(
        MASKS,
        _ROSTER,
        "silos",
        "in which each silo agrees on a mask with every other one",
        f"list {LEAST_THRESHOLD} to {MOST_MASKED}",
    ),
    *_thresholds("quorum"),
    *_thresholds("updates"),
    Exclusion(
        EVERYONE,
        _PARTIAL,
        "rounds.partialUpdates",
        "since a server could cut the work of all silos but one",
        "remove it, or use Quorum",
    ),
    Exclusion(
        EVERYONE,
        _strategies(Trait.TRAINING_LOSS),
        "strategy.name",
        "since a server could magnify one update",
        f"{_OTHER}, or Quorum",
    ),
    Exclusion(
        EVERYONE,
        WEIGHTS,
        "strategy.weights",
        "since a large weight magnifies one update",
        "remove it, or use Quorum",
    ),
    Exclusion(MEMBER, WEIGHTS, "strategy.weights", "which needs equal weights", "remove it"),
    Exclusion(
        MEMBER,
        MASKS,
        "privacy.secureAggregation",
        "for which the server clips each update",
        "use unit: Example, or remove one of them",
    ),
    Exclusion(NOISE, _strategies(Trait.TRAINING_LOSS), "strategy.name", _NOT_NOISED, _OTHER),
    Exclusion(NOISE, _strategies(Trait.STEP_COUNTS), "strategy.name", _NOT_NOISED, _OTHER),
    Exclusion(
        NOISE,
        _strategies(Trait.PERSONAL_MODEL),
        "strategy.name",
        "whose budget covers only one training per round",
        _OTHER,
    ),
    Exclusion(MEMBER, _strategies(Trait.SINGLE_UPDATES), "strategy.name", "which adds noise to a sum", _OTHER),
    Exclusion(
        MEMBER,
        equals("strategy.weighting", "Examples"),
        "strategy.weighting",
        "which needs equal weights",
        "use Uniform, or remove it",
    ),
    Exclusion(
        DP_SGD,
        _OTHER_RANGES,
        "metrics",
        "under which these are shares of counts",
        "use min 0 and max 1",
    ),
    Exclusion(
        BOUND,
        _NO_POOL,
        "silos",
        "since the same silos are needed round after round",
        "remove the bound, or use spec.pool",
    ),
    Exclusion(BOUND, DP_SGD, "privacy.differentialPrivacy.unit", "which is for noise at the server", "use Member"),
    Exclusion(
        BOUND,
        equals("rounds.mode", "Buffered"),
        "rounds.mode",
        "since a device that restarts could be in one sum twice",
        "use Synchronous",
    ),
    Exclusion(NOISE, _STOPS, "rounds.stopWhen.metric", "which releases no such metric", _RANGE),
    Exclusion(NOISE, _KEEPS, "model.keep.metric", "which releases no such metric", _RANGE),
    Exclusion(NOISE, _CONTINUED, "continueFrom", "whose budget is planned for one job", "start a new job"),
    Exclusion(NOISE, BY_SILO, "results.bySilo", "whose budget covers only pooled results", "remove one of them"),
    Exclusion(BY_SILO, POOL, "pool", "since the devices of a pool are never listed", _LIST),
    Exclusion(MASKS, SPOOL, "server.spool", "whose sum is unmasked in memory", "remove one of them"),
    Exclusion(
        SPOOL, equals("rounds.mode", "Buffered"), "rounds.mode", "which keeps no earlier models", "use Synchronous"
    ),
    Exclusion(SPOOL, POOL, "pool", "which devices cannot approve", _LIST),
)


def refusals(spec: Spec) -> Iterator[Fault]:
    """Yields the first fault of each field that is incompatible with the job's protection."""
    faults: dict[str, Fault] = {}
    for exclusion in EXCLUSIONS:
        if exclusion.protection.holds(spec) and exclusion.setting.holds(spec):
            faults.setdefault(exclusion.field, exclusion.refusal())
    yield from faults.values()
