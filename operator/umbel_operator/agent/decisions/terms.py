"""Checks a job's terms, which come from the hub, against its FederatedClient and the site file. Pure."""

import functools
from collections.abc import Iterator, Mapping

from pydantic import TypeAdapter, ValidationError

from umbel.common.contracts.script_command import STAND_IN, ScriptCommand
from umbel.manifest.fields.analysis import Analysis
from umbel.manifest.preparation import settings_in
from umbel.manifest.strategies import LEAST_THRESHOLD
from umbel.manifest.thresholds import rules_on_sum
from umbel.privacy.terms import JobTerms, NoiseTerms
from umbel_operator.agent.settings.privacy import DatasetBudget
from umbel_operator.agent.values.federatedclient import FederatedClient

LEVELS = ("", "Quorum", "Everyone")  # of secure aggregation, the weakest first
_TYPED = TypeAdapter(JobTerms)
_NAMES = TypeAdapter(list[str])


@functools.lru_cache(maxsize=64)
def read(text: str) -> JobTerms:
    """Parses and validates a job's terms.

    Raises:
        ValueError: If the terms are invalid, or have a value that this version does not know.
    """
    terms = JobTerms.from_text(text)
    try:
        _TYPED.validate_json(text, strict=True)
        noise = terms.noise
        if noise is not None:
            DatasetBudget.model_validate({"unit": noise.unit, "epsilon": noise.epsilon, "delta": noise.delta})
        if terms.analysis is not None:
            Analysis.model_validate(terms.analysis)
        if terms.preparation is not None:
            _check_preparation(terms)
    except ValidationError as error:
        first = error.errors()[0]
        raise ValueError(f"{'.'.join(map(str, first['loc']))}: {first['msg']}") from None
    if terms.secure_aggregation not in LEVELS:
        raise ValueError("this level of secure aggregation is not known")
    if terms.spool not in (None, "Encrypted"):
        raise ValueError("this kind of spool is not known")
    return terms


def _check_preparation(terms: JobTerms) -> None:
    """Checks that the terms describe a valid preparation.

    Raises:
        ValueError: If the preparation is invalid, or conflicts with the other terms.
    """
    settings = settings_in(terms.preparation or {})
    _NAMES.validate_python((terms.preparation or {}).get("silos", []), strict=True)
    if terms.noise is not None or terms.program:
        raise ValueError("a preparation does not go with differential privacy or a program")
    if terms.preparing_silos and not (settings.client and settings.program):
        raise ValueError("the preparation does not name its code")


def noise_in(text: str) -> NoiseTerms | None:
    """Returns None for a job without noise or without terms, and for terms that the policy refuses as invalid."""
    try:
        return read(text).noise
    except ValueError:
        return None


def contradictions(client: FederatedClient, terms: JobTerms) -> Iterator[str]:
    """Yields the parts of the terms that are not those which the policy has checked, or that protect nobody."""
    agrees = {
        "image": terms.image == client.image,
        "client": _has_the_same_code(client, terms),
        "strategy": client.algorithm in ("", terms.strategy),
        "minCohort": terms.min_cohort >= client.privacy["minCohort"],
        "minExamples": terms.min_examples >= client.privacy["minExamples"],
        "bySilo": not (terms.by_silo and terms.noise),
        "compareWith": not (terms.comparison and (terms.noise or terms.program)),
        "subgroups": not terms.subgroups or terms.only_evaluates(client.silo),
        "rulesApplyTo": bool(terms.secure_aggregation) or not rules_on_sum(terms),
    }
    if terms.secure_aggregation:
        roster = len(terms.silos)
        least = roster if terms.secure_aggregation == "Everyone" else roster // 2 + 1
        agrees["silos"] = (client.silo in terms.silos) == terms.signed_by(client.silo)
        agrees["threshold"] = max(least, LEAST_THRESHOLD) <= terms.threshold <= roster
    if terms.weights is not None:
        complete = all(terms.weights.get(silo, 0) > 0 for silo in terms.silos)
        agrees["weights"] = complete and terms.secure_aggregation == "Quorum"
    yield from (name for name, holds in agrees.items() if not holds)


def _has_the_same_code(client: FederatedClient, terms: JobTerms) -> bool:
    """Terms that the silo signs must have a script's whole command line. Others only say that the job has a script.
    All have the values for its arguments."""
    command = ScriptCommand.of(client.client)
    if command is None:
        return terms.client == client.client
    if command != command.with_values(terms.config_of(client.silo)):
        return False
    return terms.client == (command.without_values().reference if terms.signed_by(client.silo) else STAND_IN)


def unpinned(silo: str, terms: JobTerms, pins: Mapping[str, str]) -> str:
    """Returns what is wrong with the job's silos; "" if nothing is. Under Everyone the job must also have all pinned
    silos, because the sums of two jobs that differ by one silo would show its part."""
    roster = terms.silos.keys() - {silo}
    pinned = pins.keys() - {silo}
    strangers = roster - pinned
    if strangers:
        return f"policy.privacy.peers lacks {', '.join(sorted(strangers))}"
    if terms.secure_aggregation == "Everyone":
        absent = pinned - roster
        if absent:
            return f"the job lacks {', '.join(sorted(absent))}"
    return ""
