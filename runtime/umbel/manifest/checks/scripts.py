"""Checks that a job with spec.app.script asks only for what a script can do. The CRD gets rules from `EXCLUSIONS`.

A script runs once in each silo, trains one model, and goes through its epochs in step with the other silos.
"""

from collections.abc import Callable, Iterator, Mapping
from operator import attrgetter
from typing import Any

from pydantic.alias_generators import to_snake

from umbel.common.contracts.script_command import DATA, STAND_IN, ScriptCommand
from umbel.manifest import strategies
from umbel.manifest.checks.compatibility import ONLY_EVALUATES, QUORUM_SILOS, Setting, equals
from umbel.manifest.checks.privacy_conflicts import Exclusion, privacy_unit
from umbel.manifest.errors import Fault, kind
from umbel.manifest.fields.config import SCALARS
from umbel.manifest.fields.job import Spec
from umbel.manifest.traits import Trait

FEDERATE = "make a client with `federate`, and name it in spec.app.client"
IN_STEP = "which has to train in every round"
CALLING = [*strategies.having(Trait.PERSONAL_MODEL), *strategies.having(Trait.TRAINING_LOSS)]


def _given(path: str) -> Setting:
    read = attrgetter(to_snake(path))
    return Setting(path, lambda spec: read(spec) is not None, f"has(self.{path})")


def _if(field: str, title: str, holds: Callable[[Spec], bool], cel: str) -> tuple[str, Setting]:
    return field, Setting(title, holds, f"has(self.{field}) && ({cel})")


SCRIPT = _given("app.script")
_ALONE = "which trains a model", "remove one of them"
_TABLE: tuple[tuple[str, Setting, str, str], ...] = (
    (*_if("analysis", "analysis", lambda s: bool(s.analysis and not s.prepare), "!has(self.prepare)"), *_ALONE),
    (
        *_if("app.program", "it", lambda s: bool(s.app.program and not s.analysis), "!has(self.analysis)"),
        *_ALONE,
    ),
    (
        "privacy.differentialPrivacy.unit",
        privacy_unit("Person"),
        "whose trainer knows no persons",
        "use Example, or make a client with `umbel.torch.federate_loss(…, persons=…)`",
    ),
    (
        "privacy.differentialPrivacy.unit",
        privacy_unit("Member"),
        "which supports only Example",
        f"use Example with a Hugging Face Trainer, or {FEDERATE}",
    ),
    (
        *_if(
            "privacy.differentialPrivacy",
            "differential privacy with spec.model.localParameters",
            lambda spec: bool(spec.privacy.differential_privacy and spec.model.local_parameters),
            "has(self.model.localParameters) && size(self.model.localParameters) > 0",
        ),
        "whose trainer would get them from this silo's rows without noise",
        "remove spec.model.localParameters",
    ),
    ("pool", _given("pool"), IN_STEP, FEDERATE),
    ("siloSelector", _given("siloSelector"), IN_STEP, "list the silos in spec.silos"),
    ("rounds.mode", equals("rounds.mode", "Buffered"), IN_STEP, f"use Synchronous, or {FEDERATE}"),
    (
        *_if(
            "rounds.updates",
            "less than the number of silos",
            lambda spec: spec.rounds.updates is not None and spec.rounds.updates < len(spec.quorum_silos),
            f"self.rounds.updates < {QUORUM_SILOS}",
        ),
        IN_STEP,
        "remove it, and set spec.rounds.quorum",
    ),
    (
        *_if(
            "rounds.total",
            "0",
            lambda spec: not spec.rounds.total and not spec.only_evaluates,
            f"self.rounds.total == 0 && !({ONLY_EVALUATES})",
        ),
        "which trains",
        f"set role: Evaluate on every silo, or {FEDERATE}",
    ),
    (
        *_if(
            "evaluation.everyRounds",
            "more than 1",
            lambda spec: spec.evaluation.every_rounds > 1,
            "self.evaluation.everyRounds > 1",
        ),
        "which decides itself when it validates",
        "remove it",
    ),
    (
        *_if(
            "strategy.name",
            f"a strategy of your own, or one of {', '.join(CALLING)},",
            lambda spec: ":" in spec.strategy.name or spec.strategy.name in CALLING,
            f"self.strategy.name.contains(':') || self.strategy.name in {CALLING}",
        ),
        "whose training cannot be called like a function",
        FEDERATE,
    ),
)
EXCLUSIONS = tuple(Exclusion(SCRIPT, setting, field, why, remedy) for field, setting, why, remedy in _TABLE)


def refusals(spec: Spec) -> Iterator[Fault]:
    app = spec.app
    command = app.command
    if command is None:
        for name in ("args", "sample"):
            if getattr(app, name) is not None:
                yield Fault(f"spec.app.{name}", "is only for a script", "set spec.app.script, or remove it")
        return
    if app.client != STAND_IN:
        yield Fault("spec.app.script", "cannot be combined with spec.app.client", "remove one of them")
    if command.reads_data and not command.sample:
        purpose = "check the script" if spec.only_evaluates else "make the initial model"
        fault = f"is missing, and the server needs it as {DATA} to {purpose}"
        yield Fault("spec.app.sample", fault, "specify a file or folder with a few public or blank rows")
    common_faults = list(_config_faults("spec.app.config", app.config, command, app.config))
    yield from common_faults
    for number, silo in enumerate(spec.silos):
        if silo.config and not common_faults:
            yield from _config_faults(f"spec.silos[{number}].config", silo.config, command, app.config)
    yield from (exclusion.refusal() for exclusion in EXCLUSIONS if exclusion.setting.holds(spec))


def _config_faults(
    field: str, config: Mapping[str, Any], command: ScriptCommand, common: Mapping[str, Any]
) -> Iterator[Fault]:
    for key, value in config.items():
        path = f"{field}.{key}"
        if key == "data":
            yield Fault(path, f"is reserved, since {DATA} is the path of the silo's dataset", "rename it")
        elif not isinstance(value, SCALARS):
            yield Fault(
                path, f"is {kind(value)}", "for a script, use flat keys, each with a number, a string or a boolean"
            )
        elif key not in command.placeholders:
            known = ", ".join(f"{{{name}}}" for name in sorted(command.placeholders))
            fault = "is not used in any argument of the script" + (f", which has {known}" if known else "")
            yield Fault(path, fault, f'add "{{{key}}}" to spec.app.args, correct its name, or remove it')
        elif key not in common:
            yield Fault(path, "has no value for the server and the other silos", "set a value in spec.app.config")
    for found in command.with_values({**common, **config}).value_faults():
        yield Fault(f"{field}.{found.key}", found.fault, found.remedy)
