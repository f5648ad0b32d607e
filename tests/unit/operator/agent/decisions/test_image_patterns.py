"""Patterns of `policy.images` that cannot match an image with a digest are found before the first job."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st
from unit.operator.agent.silo import UNASKED

from umbel_operator.agent.decisions.image_patterns import can_match_digest
from umbel_operator.cli.agent.agent import agent

IMAGE = "images.example.org:5000/team/study@sha256:" + "0a" * 32


@given(st.integers(0, len(IMAGE)), st.integers(0, len(IMAGE)))
def test_a_wildcard_may_replace_any_part(start: int, length: int) -> None:
    assert can_match_digest(f"{IMAGE[:start]}*{IMAGE[start + length :]}")


@pytest.mark.parametrize("pattern", [IMAGE, "study@*", "*/study-[0-9]?@sha256:*", "r/*:*", "r/[!x]*"])
def test_usable_patterns(pattern: str) -> None:
    assert can_match_digest(pattern)
    assert can_match_digest(pattern, with_tag=True)


@pytest.mark.parametrize("pattern", ["r/study", "r/study@", "*/study", "r/*:latest", "r/@*", IMAGE[:-1], "https://r/*"])
def test_unusable_patterns(pattern: str) -> None:
    assert not can_match_digest(pattern)
    assert not can_match_digest(pattern, with_tag=True)


@pytest.mark.parametrize(
    ("policy", "code", "warns"),
    [
        ({"images": ["r/study@*"]}, 0, False),
        ({"images": ["r/study:v1"]}, 1, True),
        ({"images": ["r/study:v1", "r/other@*"]}, 0, True),
        ({"images": ["r/study:*"]}, 0, True),  # a hand-written manifest may have both a tag and a digest
        ({"images": ["r/study:v1"], "requireDigest": False, **UNASKED}, 0, False),
    ],
)
def test_check_fails_if_no_job_could_run(policy: dict[str, object], code: int, warns: bool, tmp_path: Path) -> None:
    (tmp_path / "site.yaml").write_text(json.dumps({"silo": "hospital-a", "policy": policy}))
    words = ["check", f"--site={tmp_path}/site.yaml"]
    done = CliRunner().invoke(agent, words, env={"XDG_STATE_HOME": str(tmp_path)}, standalone_mode=False)
    assert (done.return_value, "warning: policy.images: r/study" in done.output) == (code, warns)
