"""A job with an analysis or a program."""

from typing import Any

import pytest
from unit.manifest.program_manifests import ANALYSIS, OWN, REFUSED, manifest

from umbel.job import JobError, mutable_while_running, parse, resolve
from umbel.manifest.checks.programs import EXCLUSIONS
from umbel.privacy.terms import JobTerms, needs_terms


def test_an_analysis_has_the_stock_app_and_needs_every_silo() -> None:
    job = resolve(parse(manifest(analysis=ANALYSIS)))
    assert (job.spec.app.client, job.spec.app.program) == ("umbel.analytics:app", "umbel.analytics:program")
    assert (job.spec.rounds.quorum, job.spec.rounds.updates) == (4, 4)
    assert resolve(parse(job.model_dump(mode="json", by_alias=True))) == job


def test_the_terms_bind_the_analysis_and_the_program() -> None:
    other = {**ANALYSIS, "steps": [{"describe": {}}]}
    specs: list[dict[str, Any]] = [{"analysis": ANALYSIS}, {"analysis": other}, {"app": OWN}]
    specs.append({"app": OWN | {"program": "mine:other"}})
    jobs = [resolve(parse(manifest(**spec))) for spec in specs]
    assert all(map(needs_terms, jobs))
    assert len({JobTerms.of(job).digest for job in jobs}) == 4


@pytest.mark.parametrize("field", [it.field for it in EXCLUSIONS])
@pytest.mark.parametrize("kind", [{"analysis": ANALYSIS}, {"app": OWN}])
def test_a_setting_that_would_do_nothing_or_harm_is_refused(kind: dict[str, Any], field: str) -> None:
    with pytest.raises(JobError, match=rf"spec\.{field}: .* is incompatible with spec\.analysis or spec\.app\.program"):
        resolve(parse(manifest(**kind, **REFUSED[field])))


def test_the_silos_cannot_change() -> None:
    assert mutable_while_running(parse(manifest(app=OWN)), parse(manifest("abc", app=OWN))) == ["spec.silos"]


def test_a_misspelt_field_of_a_column_is_named() -> None:
    with pytest.raises(JobError, match=r"spec\.analysis\.columns\.age\.levles: unknown field.*levels"):
        parse(manifest(analysis={**ANALYSIS, "columns": {"age": {"levles": [1]}}}))


@pytest.mark.parametrize(
    ("change", "place"),
    [
        ({"columns": {f"c{number}": {} for number in range(257)}}, "columns"),
        ({"steps": [{"describe": {"bins": 257}}]}, r"steps\[0\].describe.bins"),
    ],
)
def test_more_columns_or_bins_than_the_limit_are_refused(change: dict[str, Any], place: str) -> None:
    with pytest.raises(JobError, match=rf"spec\.analysis\.{place}: .*256"):
        parse(manifest(analysis={**ANALYSIS, **change}))
