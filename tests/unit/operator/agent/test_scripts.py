"""A site's policy and its approvals cover a job's script and its arguments."""

from __future__ import annotations

from typing import Any

import pytest
from unit.operator.agent.silo import IMAGE, UNASKED, client, site_file

from umbel.common.script_command import STAND_IN
from umbel_operator.agent.approvals.request import request_of
from umbel_operator.agent.policy import decide

LINE = "train.py --data {data}"


def with_script(script: str) -> Any:
    return client(app={"image": IMAGE, "client": STAND_IN, "script": script})


@pytest.mark.parametrize(
    ("patterns", "script", "reason"),
    [
        ([], LINE, "ClientNotAllowed"),  # although any client is allowed
        (["*"], LINE, "PolicyAllows"),
        ([LINE], f"sample=rows.csv {LINE}", "PolicyAllows"),
        ([LINE], f"{LINE} --upload", "ClientNotAllowed"),
        ([f"{LINE} --epochs ??"], f"{LINE} --epochs 30", "PolicyAllows"),
        (["train.py *"], "other.py --data {data}", "ClientNotAllowed"),
    ],
)
def test_the_policy_names_scripts_with_their_arguments(patterns: list[str], script: str, reason: str) -> None:
    site = site_file(policy={"images": ["*"], **UNASKED, "clients": ["*"], "scripts": patterns})
    assert decide(with_script(script), site, {}).reason == reason


def test_a_refusal_names_the_field() -> None:
    site = site_file(policy={"images": ["*"], **UNASKED})
    assert "policy.scripts" in decide(with_script(LINE), site, {}).message


def test_an_approval_shows_the_arguments_and_counts_for_no_others() -> None:
    approved, other = (request_of(with_script(script)) for script in (LINE, f"{LINE} --upload"))
    assert approved.code == LINE
    assert approved.fingerprint != other.fingerprint


@pytest.mark.parametrize("script", ["../train.py", "sample=/etc train.py", "train.py $(TOKEN)", "a:b"])
def test_what_no_manifest_can_ask_for_is_not_read(script: str) -> None:
    with pytest.raises(ValueError, match="script"):
        with_script(script)
