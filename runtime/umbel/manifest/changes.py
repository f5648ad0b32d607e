"""The fields of a job that may change while it runs, and those that may change when a server starts from its state."""

import hashlib
from collections.abc import Iterator, Mapping
from typing import Any

from umbel.common.contracts.gain_baselines import needs_trials
from umbel.manifest.errors import path_of
from umbel.manifest.fields.job import FederatedJob, Spec
from umbel.manifest.fields.rounds import Evaluation, Rounds
from umbel.manifest.fields.scalars import Part
from umbel.manifest.merging import DATA_KEY, PREPARED

MUTABLE = frozenset(
    {
        "spec.suspend",
        "spec.rounds.total",
        "spec.rounds.timeoutSeconds",
        "spec.rounds.graceSeconds",
        "spec.rounds.gatherSeconds",
        "spec.evaluation.timeoutSeconds",
        "spec.approvalWaitSeconds",
        "spec.activeDeadlineSeconds",
        "spec.ttlSecondsAfterFinished",
        "spec.model.retain",
        "spec.model.output",
        "spec.server.expose.annotations",
        "spec.server.resources",
        "spec.silos",
    }
)
DEFAULTS = "defaults"  # the key of a job's record of its defaults
_NOISE = "spec.privacy.differentialPrivacy"
_WEIGHTS = "spec.strategy.weights"
_PREPARE = "spec.prepare"
_INITIAL = "spec.evaluation.initial"
_TEST_SILOS = "spec.silos[].role"


def _bounds(part: type[Part], field: str) -> tuple[int, int]:
    """Returns the smallest and the largest value that the manifest allows for a field."""
    limits = part.model_fields[field].metadata
    return next(limit.ge for limit in limits if hasattr(limit, "ge")), next(
        limit.le for limit in limits if hasattr(limit, "le")
    )


# The edits that say, as 1 or 0, whether the manifest sets a field, with that field's name.
PRESENCE = {"hasTimeout": "timeoutSeconds", "hasQuorum": "quorum"}
# The bounds of the numbers that may change while a server runs. Updates and quorum follow from the number of silos.
EDIT_BOUNDS = {
    "total": _bounds(Rounds, "total"),
    "activeDeadlineSeconds": _bounds(Spec, "active_deadline_seconds"),
    "updates": _bounds(Rounds, "updates"),
    "quorum": _bounds(Rounds, "quorum"),
    "trainingSilos": (0, _bounds(Rounds, "updates")[1]),
    "timeoutSeconds": _bounds(Rounds, "timeout_seconds"),
    "graceSeconds": (0, _bounds(Rounds, "timeout_seconds")[1]),
    "gatherSeconds": _bounds(Rounds, "gather_seconds"),
    "evaluationTimeoutSeconds": _bounds(Evaluation, "timeout_seconds"),
    **dict.fromkeys(PRESENCE, (0, 1)),
}


def count_training_silos(spec: Spec) -> int:
    """Returns the value of the edit ``trainingSilos``."""
    return len(spec.silos) - len(spec.test_silos)


def presence(rounds: Rounds) -> dict[str, int]:
    """Returns the values of the edits in `PRESENCE`."""
    return {
        "hasTimeout": int(rounds.has_timeout),
        "hasQuorum": int(rounds.has_quorum),
    }


def mutable_while_running(old: FederatedJob, new: FederatedJob) -> list[str]:
    """Returns the paths of fields that differ between two manifests although they must not change while the job runs.

    Pass both manifests unresolved, because computed defaults change with the silos. If a list or the keys of a mapping
    differ, the path is that of the list or mapping.
    """
    silos = {silo.name: silo.config for silo in old.spec.silos}
    return sorted([*_differing(("spec",), _dump(old), _dump(new)), *changed_settings(silos, new), *_approved(old, new)])


def _approved(old: FederatedJob, new: FederatedJob) -> Iterator[str]:
    """Yields the fields that usually may change, but on which masks, noise, trials or the sums of a program depend."""
    privacy = old.spec.privacy
    fixed = privacy.secure_aggregation or old.spec.app.program or old.spec.prepare
    others = {silo.name for silo in old.spec.silos} != {silo.name for silo in new.spec.silos}
    if (fixed and others) or old.spec.test_silos != new.spec.test_silos:
        yield "spec.silos"
    has_trials = needs_trials(old.spec.results.compare_with)
    if (privacy.differential_privacy or has_trials) and old.spec.rounds.total != new.spec.rounds.total:
        yield "spec.rounds.total"


def changed_settings(silos: Mapping[str, Mapping[str, Any]], new: FederatedJob) -> Iterator[str]:
    """Yields the path of each silo's `config` that has changed.

    A silo that joins a running job brings its own settings. The settings of a silo that stays are as fixed as
    spec.app.config.

    Args:
        silos: The earlier `config` of every silo, by name.
    """
    for number, silo in enumerate(new.spec.silos):
        if silos.get(silo.name, silo.config) != silo.config:
            yield f"spec.silos[{number}].config"


def state_settings(job: FederatedJob) -> dict[str, Any]:
    """Returns the settings on which the stored state of server and silos depends, as JSON values by their path.

    Every checkpoint holds them. The settings of differential privacy are those from which the noise was planned.
    """
    spec = job.spec
    noise = job.spec.privacy.differential_privacy
    settings: dict[str, Any] = {
        "spec.strategy.name": spec.strategy.name,
        "spec.rounds.mode": spec.rounds.mode,
        "spec.model.localParameters": sorted(set(spec.model.local_parameters)),
        "spec.model.keep": _given(spec.model.keep),
        _NOISE: _given(noise),
    }
    if job.defaults.release:
        settings[DEFAULTS] = job.defaults.release
    if spec.strategy.weights is not None:  # a repeated sum with other weights could be solved for single updates
        settings[_WEIGHTS] = dict(spec.strategy.weights)
    if spec.test_silos:  # a silo that has trained the model is no external validation of it
        settings[_TEST_SILOS] = sorted(spec.test_silos)
    if spec.data is not None:
        settings["spec.data"] = _given(spec.data)
    if spec.prepare is not None:  # what matters is its result
        result = spec.settings().common.get(DATA_KEY, {}).get(PREPARED, "")
        settings[_PREPARE] = hashlib.sha256(result.encode()).hexdigest()
    if noise is not None:
        settings["spec.rounds.total"] = spec.rounds.total
        settings["spec.evaluation.everyRounds"] = spec.evaluation.every_rounds
        if spec.evaluation.initial:
            settings[_INITIAL] = True
        settings["spec.metrics"] = sorted(
            metric.name for metric in spec.metrics if None not in (metric.min, metric.max)
        )
    return settings


def changed_since(stored: Mapping[str, Any], job: FederatedJob, *, continued: bool = False) -> list[str]:
    """Returns the paths of the `state_settings` in which ``job`` differs from the ``stored`` settings.

    Args:
        continued: Whether the state comes from another job. That job's privacy budget has ended with it, and does not
            bind ``job``. Nor do its weights and its test silos.
    """
    unset = dict.fromkeys((_WEIGHTS, _PREPARE, _TEST_SILOS, _INITIAL))
    present, stored = ({**unset, **settings} for settings in (state_settings(job), stored))
    present.setdefault("spec.data", None)  # a job may add names to a model that had none, but not drop them
    free = (DEFAULTS, _NOISE, _INITIAL, _WEIGHTS, _TEST_SILOS) if continued else (DEFAULTS,)
    paths = [path for path in present if path in stored and path not in free]
    return [path for path in paths if present[path] != stored[path]]


def _given(part: Part | None) -> dict[str, Any] | None:
    """Leaves out defaults, so that a field which a later release adds is no change."""
    return (
        None if part is None else part.model_dump(mode="json", by_alias=True, exclude_defaults=True, exclude_none=True)
    )


def _dump(job: FederatedJob) -> dict[str, Any]:
    return job.spec.model_dump(mode="json", by_alias=True)


def _differing(location: tuple[str, ...], old: Any, new: Any) -> Iterator[str]:
    path = path_of(location)
    if path in MUTABLE or old == new:
        return
    if isinstance(old, Mapping) and isinstance(new, Mapping) and old.keys() == new.keys():
        for key in old:
            yield from _differing((*location, key), old[key], new[key])
    else:
        yield path
