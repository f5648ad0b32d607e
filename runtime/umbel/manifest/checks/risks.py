"""Finds settings that are allowed but risky.

`umbel run --dry-run` prints them, and the operator's condition SettingsAtRisk has the same text.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass

from umbel.manifest import strategies
from umbel.manifest.errors import shown
from umbel.manifest.fields.job import FederatedJob, Spec
from umbel.manifest.fields.rounds import Rounds
from umbel.manifest.traits import Trait

CONDITION = "SettingsAtRisk"
# Above these, differential privacy promises little.
HIGH_EPSILON = 10
HIGH_DELTA = 1e-4
FEW_UPDATES = 100  # with fewer in a round, noise for members drowns the model unless ε is high


@dataclass(frozen=True, slots=True)
class Risk:
    """A warning about a setting that is valid but risky.

    Attributes:
        field: The path of the setting.
        message: What may happen, and what would be safer.
    """

    field: str
    message: str

    def __str__(self) -> str:
        return f"{self.field}: {self.message}"


def risks(job: FederatedJob) -> list[Risk]:
    """Returns the risks of a resolved job, in the order of the manifest."""
    if job.spec.app.program:
        return [risk for find in (_app, _privacy) for risk in find(job.spec)]
    finders = (
        _app,
        _strategy,
        _trim,
        _compression,
        _keep,
        _quorum,
        _partial_work,
        _no_evaluation,
        _privacy,
        _member_noise,
    )
    return [risk for find in finders for risk in find(job.spec)]


def ineffective(job: FederatedJob) -> list[Risk]:
    """Returns the risks of settings that can ruin the model, or do not do what they seem to. Every run and simulation
    shows these at its start."""
    if job.spec.app.program:
        return []
    finders = (_strategy, _trim, _compression, _keep, _partial_work, _member_noise)
    return [risk for find in finders for risk in find(job.spec)]


def weak_budget(epsilon: float, delta: float) -> Iterator[Risk]:
    """Yields the risks of a budget of differential privacy that protects little. A silo's approval shows them too."""
    if epsilon > HIGH_EPSILON:
        fault = f"{epsilon:g} protects little: it allows an attacker to be almost certain whose data was used"
        yield Risk("spec.privacy.differentialPrivacy.epsilon", f"{fault}; usual values are 1 to 8")
    if delta > HIGH_DELTA:
        fault = f"{delta:g} protects little: it allows the data of one in {1 / delta:,.0f} to be published as it is"
        remedy = "use a value well below one over the number of protected units, such as 1e-6"
        yield Risk("spec.privacy.differentialPrivacy.delta", f"{fault}; {remedy}")


def _app(spec: Spec) -> Iterator[Risk]:
    if spec.app.image is not None and "@sha256:" not in spec.app.image:
        yield Risk("spec.app.image", "is not pinned: silos may run different code; name it by digest")


def _strategy(spec: Spec) -> Iterator[Risk]:
    if strategies.has(spec.strategy.name, Trait.SETS_WEIGHTS):
        remedy = (
            "code that keeps master weights of its own must read them back before each step, or the result is wrong"
        )
        yield Risk("spec.strategy.name", f"{spec.strategy.name} {Trait.SETS_WEIGHTS.value}; {remedy}")
    assumed = spec.strategy.parameters.get("clientLearningRate")
    if assumed and strategies.has(spec.strategy.name, Trait.TRAINING_LOSS):
        fault = f"selects the step of {spec.strategy.name}'s paper, which hardly moves the model after many local steps"
        yield Risk("spec.strategy.parameters.clientLearningRate", f"{fault}; remove it")
    if spec.strategy.parameters.get("cap") and strategies.has(spec.strategy.name, Trait.DECLARED_SOLVER):
        fault = f"selects the step of {spec.strategy.name}'s paper, which can ruin the model if the silos are unequal"
        yield Risk("spec.strategy.parameters.cap", f"{fault}; remove it in a new job")


def _trim(spec: Spec) -> Iterator[Risk]:
    trim = spec.strategy.parameters.get("trim")
    quorum = spec.rounds.quorum
    if (
        not strategies.has(spec.strategy.name, Trait.DROPS_EXTREMES)
        or trim is None
        or quorum is None
        or trim * quorum >= 1
    ):
        return
    updates = spec.rounds.updates
    few = f"{updates} updates" if updates and trim * updates < 1 else f"{quorum} updates, the quorum,"
    remedy = f"use at least {math.ceil(1000 / quorum) / 1000:g}" if quorum > 2 else "raise it and spec.rounds.quorum"
    message = f"{shown(trim)} of {few} trims nothing: one faulty silo can spoil the model; {remedy}"
    yield Risk("spec.strategy.parameters.trim", message)


def _compression(spec: Spec) -> Iterator[Risk]:
    selects = "model.keep" if spec.model.keep else "rounds.stopWhen" if spec.rounds.stop_when.metric else None
    if selects and spec.compression.model not in ("None", "Int4") and spec.evaluation.every_rounds == 1:
        reason = f"spec.{selects} needs the metrics of the exact model, so each evaluated one is sent whole"
        remedy = "remove it" if spec.app.script else "raise spec.evaluation.everyRounds"
        yield Risk("spec.compression.model", f"saves almost nothing: {reason}; {remedy}")


def _keep(spec: Spec) -> Iterator[Risk]:
    if spec.model.keep and spec.rounds.mode == "Buffered" and not spec.pool:
        reason = "in Buffered mode real silos do not evaluate while they train, so all of them may evaluate only that"
        yield Risk("spec.model.keep", f"may simply keep the last model: {reason}; use spec.rounds.mode: Synchronous")


def _quorum(spec: Spec) -> Iterator[Risk]:
    rounds = spec.rounds
    silos = len(spec.quorum_silos)
    if silos and rounds.quorum == silos and not spec.only_evaluates:
        yield Risk(
            "spec.rounds.quorum",
            f"{silos} is the number of all silos: while one is unreachable, no round can be committed",
        )


def _partial_work(spec: Spec) -> Iterator[Risk]:
    rounds = spec.rounds
    if rounds.rescale_cap != Rounds().rescale_cap and rounds.partial_updates not in (None, "Rescale"):
        yield Risk("spec.rounds.rescaleCap", "has no effect unless spec.rounds.partialUpdates is Rescale; remove it")
    if rounds.grace_seconds is not None and rounds.grace_seconds > rounds.timeout_seconds / 2:
        half = f"half of spec.rounds.timeoutSeconds ({rounds.timeout_seconds})"
        yield Risk(
            "spec.rounds.graceSeconds", f"{shown(rounds.grace_seconds)} is more than {half}: most work is cut short"
        )


def _no_evaluation(spec: Spec) -> Iterator[Risk]:
    if not spec.evaluation.every_rounds:
        yield Risk(
            "spec.evaluation.everyRounds", "0: a model that gets worse is noticed only when it is no longer finite"
        )


def _privacy(spec: Spec) -> Iterator[Risk]:
    privacy = spec.privacy
    if privacy.min_cohort < 3:
        who = "one silo's own update" if privacy.min_cohort == 1 else "one silo's update to the other"
        if privacy.min_cohort == 1 and not spec.app.program:
            who += ", and the metrics of two rounds can show an absent silo's numbers"
        yield Risk("spec.privacy.minCohort", f"{privacy.min_cohort} is less than 3: a released model can show {who}")
    if privacy.min_examples < 11:
        message = (
            f"{privacy.min_examples} is less than 11: released numbers can reveal information about individual examples"
        )
        if privacy.min_examples == 1 and not spec.app.program:
            message += ", because metrics have all their digits, and curves have no noise"
        yield Risk("spec.privacy.minExamples", message)
    if spec.analysis is not None and spec.analysis.rules_apply_to == "Sum":
        message = "Sum: the silos trust the hub with the thresholds; each site must set policy.privacy.allowRulesOnSum"
        yield Risk("spec.analysis.rulesApplyTo", message)
    if privacy.allow_individual_release:
        message = "true: the server may keep single updates until a round closes, and publish one unchanged"
        yield Risk("spec.privacy.allowIndividualRelease", message)
    noise = privacy.differential_privacy
    if noise is None:
        return
    yield from weak_budget(noise.epsilon, noise.delta)
    if (noise.max_participations or 0) > spec.rounds.total > 0:
        message = f"{noise.max_participations} is more than spec.rounds.total, and may need more noise than no bound"
        yield Risk("spec.privacy.differentialPrivacy.maxParticipations", message)


def _member_noise(spec: Spec) -> Iterator[Risk]:
    noise = spec.privacy.differential_privacy
    if noise is not None and noise.unit == "Member":
        updates = spec.rounds.updates or len(spec.silos)
        if updates < FEW_UPDATES:
            fault = f"Member with {updates} updates a round: noise that hides a whole member leaves little of the model"
            remedy = "the server also sees each update without noise; for silos use Example"
            yield Risk("spec.privacy.differentialPrivacy.unit", f"{fault}, and {remedy}")
