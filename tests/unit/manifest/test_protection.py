"""What is incompatible with masks or noise is refused with both fields, and their defaults fit."""

import pytest
from manifests import job_manifest, silo_entries

from umbel.job import JobError, mutable_while_running, parse, resolve

QUORUM, EVERYONE = {"secureAggregation": "Quorum"}, {"secureAggregation": "Everyone"}
EXAMPLE, PERSON, MEMBER = (
    {"differentialPrivacy": {"unit": unit, "epsilon": 1, "delta": 1e-6, "clip": 1}}
    for unit in ("Example", "Person", "Member")
)
REFUSED = [
    (QUORUM, {"silos": silo_entries(map("s{}".format, range(129)), "d")}, "silos"),
    (QUORUM, {"silos": [], "siloSelector": {"matchLabels": {"a": "b"}, "dataset": "d"}}, "siloSelector"),
    (QUORUM, {"silos": [], "pool": {"name": "p"}, "rounds": {"updates": 100}}, "pool"),
    (QUORUM, {"rounds": {"quorum": 3}}, "rounds.quorum"),
    (QUORUM, {"rounds": {"updates": 3}}, "rounds.updates"),
    (QUORUM, {"compression": {"updates": "Auto"}}, "compression.updates"),
    (EVERYONE, {"rounds": {"quorum": 5}}, "rounds.quorum"),
    (EVERYONE, {"rounds": {"partialUpdates": "AsIs"}}, "rounds.partialUpdates"),
    (MEMBER | QUORUM, {}, "privacy.secureAggregation"),
    (MEMBER, {"strategy": {"weighting": "Examples"}}, "strategy.weighting"),
    (MEMBER, {"strategy": {"name": "Median"}}, "strategy.name"),
    (EXAMPLE, {"strategy": {"name": "FedNova"}}, "strategy.name"),
    (EXAMPLE, {"strategy": {"name": "Ditto"}}, "strategy.name"),
    (EXAMPLE, {"model": {"keep": {"metric": "loss"}}}, "model.keep.metric"),
    (EXAMPLE, {"rounds": {"stopWhen": {"metric": "loss", "atMost": 1}}}, "rounds.stopWhen.metric"),
    (EXAMPLE, {"metrics": [{"name": "accuracy", "min": 0.9, "max": 1}]}, "metrics"),
    (PERSON, {"metrics": [{"name": "recall", "min": 0, "max": 2}]}, "metrics"),
    (EXAMPLE, {"continueFrom": "earlier"}, "continueFrom"),
]


def job(privacy, silos: int = 6, **spec):
    listed = silo_entries(map("s{}".format, range(silos)), "d") if isinstance(silos, int) else silos
    return parse(job_manifest("job", {"app": {"client": "a:b"}, "privacy": privacy, "silos": listed, **spec}))


@pytest.mark.parametrize(("privacy", "spec", "field"), REFUSED, ids=[it[2] for it in REFUSED])
def test_a_refusal_names_both_fields(privacy, spec, field: str) -> None:
    with pytest.raises(JobError, match=rf"spec\.{field}: .* is incompatible with spec\.privacy\.{next(iter(privacy))}"):
        resolve(job(privacy, **spec))


@pytest.mark.parametrize(("silos", "threshold"), [(3, 3), (5, 4), (10, 7), (100, 67)])
def test_the_threshold_is_the_quorum(silos: int, threshold: int) -> None:
    assert resolve(job(QUORUM, silos)).spec.rounds.quorum == threshold
    assert resolve(job(EVERYONE, silos)).spec.rounds.quorum == silos


def test_the_threshold_is_a_majority_of_all_silos_and_not_of_a_round() -> None:
    assert resolve(job(QUORUM, 10, rounds={"updates": 6})).spec.rounds.quorum == 6


@pytest.mark.parametrize("privacy", [QUORUM, EVERYONE, EXAMPLE, MEMBER, EXAMPLE | EVERYONE], ids=str)
def test_resolving_again_changes_nothing(privacy) -> None:
    once = resolve(job(privacy, strategy={"name": "FedProx"}))
    assert resolve(parse(once.model_dump(mode="json", by_alias=True))) == once


def test_a_program_takes_either_level() -> None:
    for privacy in (QUORUM, EVERYONE):
        assert resolve(resolve(job(privacy, app={"client": "a:b", "program": "a:c"}))).spec.rounds.quorum == 6


def test_silos_and_rounds_are_fixed_once_masks_or_noise_depend_on_them() -> None:
    assert mutable_while_running(job(QUORUM), job(QUORUM, 7, rounds={"total": 9})) == ["spec.silos"]
    assert mutable_while_running(job(MEMBER), job(MEMBER, 7, rounds={"total": 9})) == ["spec.rounds.total"]
