"""Settings that are allowed but risky."""

from typing import Any

import pytest
from unit.manifest.manifests import resolved

from umbel.manifest.checks.risks import risks


class TestRisks:
    def fields(self, **fields: Any) -> set[str]:
        return {risk.field for risk in risks(resolved(**fields))}

    def test_the_defaults_are_not_risky(self) -> None:
        assert self.fields() == set()

    @pytest.mark.parametrize(
        ("fields", "field"),
        [
            ({"spec__privacy": {"minCohort": 2, "allowSmallCohort": True}}, "spec.privacy.minCohort"),
            ({"spec__privacy__minExamples": 10}, "spec.privacy.minExamples"),
            ({"spec__privacy__allowIndividualRelease": True}, "spec.privacy.allowIndividualRelease"),
            ({"spec__strategy__name": "APFL"}, "spec.strategy.name"),
            ({"spec__rounds__quorum": 5}, "spec.rounds.quorum"),
            ({"spec__rounds__graceSeconds": 301}, "spec.rounds.graceSeconds"),
            ({"spec__evaluation__everyRounds": 0}, "spec.evaluation.everyRounds"),
            ({"spec__app__image": "example.org/app:1"}, "spec.app.image"),
        ],
    )
    def test_a_risky_setting_is_named(self, fields: dict[str, Any], field: str) -> None:
        assert self.fields(**fields) == {field}
