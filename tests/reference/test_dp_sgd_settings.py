"""``unit: Person`` and ``accounting: PLD``, each with every value of the other axes that DP-SGD allows.

Both change the terms, the reported ε and what the adapter is told, but not the mathematics around the adapter. So they
have the reference of ``unit: Example``. The noise within a training is checked in `tests/unit/privacy`.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from reference import problem
from reference.cases import Case
from reference.comparing import CASES, check, no_waiting_for_the_disk  # noqa: F401

SETTINGS = {"Person": {"unit": "Person"}, "PLD": {"accounting": "PLD"}}


@dataclass(frozen=True)
class WithSetting(Case):
    """A job under DP-SGD with one of the `SETTINGS`."""

    setting: str = ""

    def manifest(self) -> dict[str, Any]:
        manifest = super().manifest()
        manifest["spec"]["privacy"]["differentialPrivacy"] |= SETTINGS[self.setting]
        return manifest


def cases_with(setting: str) -> list[WithSetting]:
    """Returns those of the cases under DP-SGD that bring a new value of some axis, with the setting added."""
    cases: list[WithSetting] = []
    seen: set[tuple[str, Any]] = set()
    for case in CASES:
        if case.noise == "Example" and not seen.issuperset(vars(case).items()):
            cases.append(WithSetting(**vars(case), setting=setting))
            seen.update(vars(case).items())
    return cases


@pytest.mark.parametrize("case", [case for setting in SETTINGS for case in cases_with(setting)], ids=str)
def test_a_job_gives_the_result_of_the_reference(case: WithSetting, tmp_path: Path) -> None:
    played = check(case, tmp_path)
    assert played.noise.terms.unit == SETTINGS[case.setting].get("unit", "Example")
    if case.setting == "PLD":
        assert {it["epsilon"] for it in played.board.rounds if it["outcome"] == "Committed"} == {problem.EPSILON}
