"""What a silo has agreed to. Its client gets that as a file from the silo's side, and never from the server.

The hub shows a job's `JobTerms`, and each administrator approves them. A `PrivacyFile` adds what one silo has decided.
"""

import hashlib
import json
import math
import sys
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import cached_property
from typing import TYPE_CHECKING, Any

from umbel.common.contracts.gain_baselines import (
    ALONE,
    BEST_ALONE,
    BaselineMetrics,
    TrialMetrics,
    name_gain,
    name_initial_model,
    needs_trials,
)
from umbel.common.contracts.script_command import STAND_IN, ScriptCommand
from umbel.manifest.merging import PREPARATION_KEY, merge
from umbel.privacy import counts
from umbel.privacy.rdp_accountant import Allowance, BudgetPlan, epsilon_at, gaussian_epsilon

if TYPE_CHECKING:
    from umbel.job import FederatedJob

UNSET_SEED = -1  # in the terms' text, which approvals and signatures cover


@dataclass(frozen=True)
class NoiseTerms:
    """The settings of spec.privacy.differentialPrivacy, with the numbers of rounds and of evaluations that share the
    budget.
    """

    unit: str
    epsilon: float
    delta: float
    clip: float
    rounds: int
    evaluations: int

    @staticmethod
    def of(fields: Mapping[str, Any]) -> NoiseTerms:
        """The inverse of `asdict`. Raises TypeError."""
        arguments = dict(fields)
        if "max_participations" in arguments:
            return BoundedNoiseTerms(**arguments)
        if arguments.get("accounting") == "PLD":
            return TightNoiseTerms(**arguments)
        return NoiseTerms(**arguments)

    @property
    def in_silos(self) -> bool:
        """Whether the silos add the noise, by DP-SGD. Otherwise the server does."""
        return self.unit != "Member"

    @property
    def bound(self) -> int | None:
        """The job's ``maxParticipations``."""
        return None

    def with_bound(self, bound: int | None) -> NoiseTerms:
        """Returns the terms of the same budget for members, with another ``maxParticipations``."""
        budget = (self.unit, self.epsilon, self.delta, self.clip, self.rounds, self.evaluations)
        return BoundedNoiseTerms(*budget, bound) if bound else NoiseTerms(*budget)

    @cached_property
    def allowance(self) -> Allowance:
        return Allowance.of(self.epsilon, self.delta)

    @cached_property
    def plan(self) -> BudgetPlan:
        return BudgetPlan.of(self.rounds, self.evaluations)

    @property
    def text(self) -> str:
        return json.dumps(asdict(self))

    def spent(self, trainings: int, evaluations: int) -> float:
        """Returns the ε of so many attempts. Silos sample their batches differently, so under DP-SGD only the cost at
        the allowance's own order is known."""
        plan = self.plan
        if self.in_silos:  # a silo does no more new work than is planned, however often the server asks
            trainings = min(trainings, plan.trainings)
            evaluations = min(evaluations, plan.evaluations)
        used = self.allowance.part(trainings * plan.training + evaluations * plan.evaluation)
        if self.unit == "Member":
            return gaussian_epsilon(used.precision, self.delta)
        return min(epsilon_at(used.order, used.cost, self.delta), self.epsilon)  # rounding could exceed it


@dataclass(frozen=True)
class TightNoiseTerms(NoiseTerms):
    """The terms of DP-SGD with ``accounting: PLD``. Only they have that field, so earlier versions, which would report
    too low an ε for this noise, refuse them and still understand all others."""

    accounting: str = "PLD"

    def spent(self, trainings: int, evaluations: int) -> float:
        """With few examples in a batch, the first attempt can spend most of ε. Only each silo knows its batches."""
        return self.epsilon if trainings else super().spent(trainings, evaluations)


@dataclass(frozen=True)
class BoundedNoiseTerms(NoiseTerms):
    """The terms of a pool with ``maxParticipations``. Only they have that field, so all others keep their digests.

    A noisy sum without a device has the same distribution whatever that device's data are, and costs it nothing. So the
    budget is divided among one device's participations, and not among the job's attempts. Rényi costs add up also if
    the participations are public, or chosen after earlier results.
    """

    max_participations: int

    @property
    def bound(self) -> int:
        return self.max_participations

    @cached_property
    def plan(self) -> BudgetPlan:
        """A training and an evaluation cost the same. The server may repeat attempts while it finds devices."""
        share = 1 / self.max_participations
        return BudgetPlan(share, share, sys.maxsize if self.rounds else 0, sys.maxsize if self.evaluations else 0)

    def spent(self, trainings: int, evaluations: int) -> float:
        """Returns the ε of a device that has been in as many of these attempts as it may."""
        return super().spent(min(trainings + evaluations, self.max_participations), 0)


@dataclass(frozen=True)
class ComparisonTerms:
    """The settings of spec.results.compareWith.

    Attributes:
        directions: The `Metric.direction` of each metric.
        rounds: The number of rounds that a trial must have had, besides the other terms. It is 0 if no baseline needs
            trials.
        initial: The initial model that a trial must have had. It is empty if no baseline needs trials.
    """

    baselines: Sequence[str]
    directions: Mapping[str, int]
    rounds: int = 0
    initial: str = ""

    @classmethod
    def of(cls, job: FederatedJob) -> ComparisonTerms | None:
        spec = job.spec
        baselines = sorted(set(spec.results.compare_with or ()))
        directions = {metric.name: metric.direction for metric in spec.metrics}
        if needs_trials(baselines):
            return cls(baselines, directions, spec.rounds.total, name_initial_model(spec.model.initial.uri))
        return cls(baselines, directions) if baselines else None


@dataclass(frozen=True)
class JobTerms:
    """The settings of a job that a silo approves, and to which its client then holds the server.

    Attributes:
        client: What the silo runs. It is part of the digest, so its three forms have to stay: the ``module:object`` of
            a client; STAND_IN for a script; and a script's `ScriptCommand.reference`, in the terms that a hub sends to
            silos that sign them. `runs_script` and `script_command` tell them apart.
        has_secret_seeds: The job has no spec.seed. In `text`, its seed is then UNSET_SEED.
        silos: Each silo's own `config`, by its name. Under secure aggregation every silo of the secure sums is listed;
            with a program, a script or noise, those that have a `config`.
        threshold: The minimum number of silos behind a secure sum.
        metrics: Each metric's min and max, or None.
        weights: spec.strategy.weights under secure aggregation, where each silo applies its own.
        spool: spec.server.spool, if the server may keep updates on its disk.
        by_silo: spec.results.bySilo, which is the consent to results under the silo's name.
        test_silos: The settings of each silo that only evaluates, by its name. These silos are also in ``silos`` only
            in an evaluation job under secure aggregation.
    """

    image: str
    client: str
    seed: int
    config: Mapping[str, Any]
    silos: Mapping[str, Mapping[str, Any]]
    strategy: str
    parameters: Mapping[str, float]
    weighting: str
    local_parameters: Sequence[str]
    partial_updates: str
    rescale_cap: float
    max_abs: float
    metrics: Mapping[str, Sequence[float | None]]
    min_cohort: int
    min_examples: int
    max_examples: int = 10**9
    secure_aggregation: str = ""
    threshold: int = 0
    noise: NoiseTerms | None = None
    analysis: Mapping[str, Any] | None = None
    program: str = ""
    weights: Mapping[str, int] | None = None
    spool: str | None = None
    by_silo: bool = False
    preparation: Mapping[str, Any] | None = None  # see `umbel.manifest.preparation.terms_of`
    test_silos: Mapping[str, Mapping[str, Any]] | None = None
    comparison: ComparisonTerms | None = None
    subgroups: Mapping[str, Sequence[str]] | None = None
    has_secret_seeds: bool = False

    @classmethod
    def of(cls, job: FederatedJob) -> JobTerms:
        """Returns the terms of a resolved job."""
        from umbel.manifest.preparation import terms_of  # imports pydantic, which a client does not need

        spec = job.spec
        masks = job.spec.privacy.secure_aggregation or ""
        # In these jobs a silo's config can select rows or change what runs, so it has to be approved too.
        fixes_config = spec.app.program or spec.app.script or spec.prepare or spec.privacy.differential_privacy
        compares = spec.results.compare_with  # a trial must have had the same config
        training_silos = [silo for silo in spec.silos if silo.role != "Evaluate"]
        listed_silos = [silo for silo in training_silos if (fixes_config or compares) and silo.config]
        silo_configs = spec.settings().own
        return cls(
            image=spec.app.image or "",
            client=spec.app.client,
            seed=spec.seed,
            # Approvals and signatures cover the terms, so a job that compares with trials keeps its public seed here.
            has_secret_seeds=spec.has_secret_seeds and not needs_trials(compares),
            config=dict(spec.settings().common),
            silos={silo.name: dict(silo.config) for silo in (spec.quorum_silos if masks else listed_silos)},
            strategy=spec.strategy.name,
            parameters=dict(spec.strategy.parameters),
            weighting=str(spec.strategy.weighting),
            local_parameters=list(spec.model.local_parameters),
            partial_updates=str(spec.rounds.partial_updates),
            rescale_cap=spec.rounds.rescale_cap,
            max_abs=spec.limits.max_abs,
            metrics={metric.name: [metric.min, metric.max] for metric in spec.metrics},
            min_cohort=spec.privacy.min_cohort,
            min_examples=spec.privacy.min_examples,
            max_examples=spec.limits.max_examples,
            secure_aggregation=masks,
            threshold=(spec.rounds.quorum or 0) if masks else 0,
            noise=noise_of(job),
            analysis=spec.analysis_json(),
            program=spec.app.program or "",
            weights=dict(spec.strategy.weights) if masks and spec.strategy.weights else None,
            spool=spec.server.spool,
            by_silo=spec.results.by_silo,
            preparation=terms_of(spec),
            test_silos={name: dict(silo_configs[name]) for name in sorted(spec.test_silos)} or None,
            comparison=ComparisonTerms.of(job),
            subgroups={variable: list(levels) for variable, levels in (spec.results.subgroups or {}).items()} or None,
        )

    @classmethod
    def for_agents(cls, job: FederatedJob) -> JobTerms:
        """Returns the terms that a hub sends. Under secure aggregation, ``client`` is a script's command line.

        A script's arguments are its settings. The silos sign the terms, so the hub cannot give one of them other
        arguments than its peers. Clients that read the manifest themselves sign the terms of `of`, as in 0.4.0.
        """
        terms = cls.of(job)
        command = job.spec.app.command
        if command is None or not terms.secure_aggregation:
            return terms
        return replace(terms, client=command.without_values().reference)  # the values are in `config` and `silos`

    @classmethod
    def from_text(cls, text: str) -> JobTerms:
        """Parses terms from JSON.

        Raises:
            ValueError: The text is invalid, or comes from a later version. An ignored field would not be enforced.
        """
        try:
            fields = dict(json.loads(text))
            if fields.get("seed") == UNSET_SEED:
                fields |= {"seed": 0, "has_secret_seeds": True}
            if fields.get("comparison") is not None:
                fields["comparison"] = ComparisonTerms(**fields["comparison"])
            fields["noise"] = fields.get("noise") and NoiseTerms.of(fields["noise"])
            return cls(**fields)
        except (TypeError, RecursionError) as error:
            raise ValueError(f"invalid job terms ({error})") from None

    def for_silo(self, silo: str) -> JobTerms:
        """Returns the terms that the hub shows to one silo. Unless all silos have to sign the same terms, it does not
        see the others' `config`, and its approval outlasts changes of the list of silos."""
        if self.script_command and not self.signed_by(silo):
            return replace(self, client=STAND_IN)  # by which its client knows that a script has to run to its end
        if self.secure_aggregation or self.program or not (self.silos or self.test_silos):
            return self
        silos = {name: config for name, config in self.silos.items() if name == silo}
        test_silos = {name: config for name, config in (self.test_silos or {}).items() if name == silo}
        return replace(self, silos=silos, test_silos=test_silos or None)

    @property
    def runs_script(self) -> bool:
        return self.client == STAND_IN or self.script_command is not None

    @property
    def script_command(self) -> ScriptCommand | None:
        """The script's command line, if the terms have it (see `for_agents`)."""
        return ScriptCommand.of(self.client)

    def signed_by(self, silo: str) -> bool:
        """Whether the silo is in secure sums, whose silos check that all have the same terms."""
        return bool(self.secure_aggregation) and (self.is_masked_evaluation or not self.only_evaluates(silo))

    @property
    def is_masked_evaluation(self) -> bool:
        """Whether this is an evaluation job under secure aggregation."""
        all_evaluate = bool(self.silos) and self.silos.keys() == (self.test_silos or {}).keys()
        return bool(self.secure_aggregation) and all_evaluate and not self.by_silo

    def only_evaluates(self, silo: str) -> bool:
        return silo in (self.test_silos or ())

    @property
    def preparing_silos(self) -> Sequence[str]:
        """The silos that answer questions before the training."""
        return list((self.preparation or {}).get("silos", ()))

    def of_preparation(self) -> JobTerms:
        """Returns the terms of the program that runs before the training, if there are `preparing_silos`."""
        preparation = self.preparation or {}
        silos = self.preparing_silos
        return replace(
            self,
            client=preparation["client"],
            program=preparation["program"],
            config={**self.config, PREPARATION_KEY: preparation},
            silos={name: config for name, config in self.silos.items() if name in silos},
            threshold=len(silos) if self.secure_aggregation else 0,
            weights=None,
            preparation=None,
            test_silos=None,
            comparison=None,
        )

    def config_of(self, silo: str) -> dict[str, Any]:
        return merge(self.config, {**self.silos, **(self.test_silos or {})}.get(silo, {}))

    @property
    def ranges(self) -> dict[str, tuple[float, float]]:
        return {
            name: (-math.inf if low is None else low, math.inf if high is None else high)
            for name, (low, high) in self.metrics.items()
        }

    @property
    def sent_metrics(self) -> list[str]:
        """The names under which silos send their metrics, and their gains."""
        if self.comparison is not None:
            gains = (name_gain(baseline, name) for baseline in self.comparison.baselines for name in self.metrics)
            return [*self.metrics, *gains]
        return counts.sent_names(self.ranges) if self.noise and self.noise.in_silos else list(self.metrics)

    @cached_property
    def text(self) -> str:
        """The canonical JSON. It has newer fields only if they are set, so that other terms keep their digests."""
        unset = {"weights": None, "spool": None, "by_silo": False, "preparation": None, "test_silos": None}
        unset |= {"comparison": None, "subgroups": None}
        fields = {name: value for name, value in asdict(self).items() if name not in unset or value != unset[name]}
        if fields.pop("has_secret_seeds"):
            fields["seed"] = UNSET_SEED
        return json.dumps(fields, sort_keys=True, separators=(",", ":"))

    @cached_property
    def digest(self) -> bytes:
        return hashlib.sha256(self.text.encode()).digest()


def needs_terms(job: FederatedJob) -> bool:
    """Whether the job's clients need a `PrivacyFile`."""
    spec = job.spec
    privacy = job.spec.privacy
    protected = privacy.secure_aggregation or privacy.differential_privacy
    approved = spec.app.program or spec.prepare or spec.server.spool or spec.results.by_silo or spec.test_silos
    return bool(protected or approved or spec.results.compare_with)


def noise_of(job: FederatedJob) -> NoiseTerms | None:
    """Returns the terms of a job's differential privacy; None if it has none."""
    spec = job.spec
    budget = spec.privacy.differential_privacy
    if budget is None:
        return None
    total = spec.rounds.total
    every = spec.evaluation.every_rounds
    # Only a metric with a range can be released. The last model is always evaluated, so the count is rounded up.
    releases = every and any(metric.min is not None and metric.max is not None for metric in spec.metrics)
    evaluations = max(1, -(-total // every) + bool(spec.evaluation.initial)) if releases else 0
    terms_class = TightNoiseTerms if budget.is_tight else NoiseTerms
    terms = terms_class(
        unit=budget.unit,
        epsilon=budget.epsilon,
        delta=budget.delta,
        clip=budget.clip,
        rounds=total,
        evaluations=evaluations,
    )
    return terms.with_bound(budget.max_participations) if budget.max_participations else terms


@dataclass(frozen=True)
class PrivacyFile:
    """The content of ``umbel client --privacy``.

    Attributes:
        peers: The fingerprint of each other silo's agent, by silo name. If None, the hub's CA vouches for the peers.
        endorsement: See `umbel.privacy.endorsement`.
        ledger_order: A Rényi order at which the client must also stay within the job's allowance, so that the ledger's
            debit is valid.
        table: How the dataset's table is read, and which of its columns are offered.
        declared_loss: Whether DP-SGD has to run in Umbel's own loop.
        undebited: Whether the ledger has yet to debit the job. The client may then only run its preflight, until the
            file is replaced.
        trials: The values for the baseline Alone, the latest first. They come from the shared trials that fit the job,
            provided that the job has the trial's data.
        best_trials: The same for the baseline BestAlone.
    """

    terms: JobTerms
    peers: Mapping[str, str] | None = None
    endorsement: str = ""
    ledger_order: float | None = None
    table: Mapping[str, Any] = field(default_factory=dict)
    declared_loss: bool = False
    undebited: bool = False
    trials: Sequence[BaselineMetrics] = ()
    best_trials: Sequence[BaselineMetrics] = ()

    def with_trials(self, fitting: Sequence[TrialMetrics]) -> PrivacyFile:
        """Returns the file with those values of the trials that the terms ask for, and no others."""
        comparison = self.terms.comparison
        if comparison is None:
            return self
        wanted = comparison.baselines
        directions = comparison.directions
        by_trial = [trial.list_baselines(wanted, directions, by_silo=self.terms.by_silo) for trial in fitting]
        last, best = (tuple(given[name] for given in by_trial if name in given) for name in (ALONE, BEST_ALONE))
        return replace(self, trials=last, best_trials=best)

    @classmethod
    def from_text(cls, text: str) -> PrivacyFile:
        """Parses a privacy file from JSON.

        Raises:
            ValueError: The text is not a privacy file.
        """
        try:
            fields = dict(json.loads(text))
            for name in ("trials", "best_trials"):
                fields[name] = tuple(BaselineMetrics(**trial) for trial in fields.get(name, ()))
            fields["terms"] = JobTerms.from_text(json.dumps(fields.get("terms")))
            return cls(**fields)
        except TypeError as error:
            raise ValueError(f"invalid privacy file ({error})") from None

    @property
    def text(self) -> str:
        """Has ``declared_loss`` only if that applies, since a client of Umbel 0.2 refuses a file with it. Such a client
        must refuse the unit Person too, for which it would add no noise."""
        fields = asdict(self) | {"terms": json.loads(self.terms.text)}
        noise = self.terms.noise
        if noise is not None and noise.unit == "Person":
            fields["declared_loss"] = True
        elif not (self.declared_loss and noise is not None and noise.in_silos):
            del fields["declared_loss"]
        return json.dumps(fields, sort_keys=True)
