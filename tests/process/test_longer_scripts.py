"""`umbel run --resume --rounds` for a script: it goes on up to the end of its loop, and no further."""

import json

import pytest

from .harness import Run, looping

pytestmark = pytest.mark.process


def outcome(run: Run) -> tuple[str, str]:
    facts = json.loads((run.path / "run.json").read_text())
    return facts["outcome"], facts["reason"]


def test_a_capped_script_goes_on_and_one_that_has_ended_is_refused(run: Run) -> None:
    assert run.start(looping("2"), "--rounds", "1").wait() == 0
    assert run.start(None, "--rounds", "5").wait() == 0
    assert "at most 5 rounds" in run.said()
    assert "Complete: 2 rounds" in run.said()
    assert run.start(None, "--rounds", "8").wait() == 2
    assert "--rounds 8: the scripts have ended after round 2; --rounds cannot extend a script's loop" in run.said()
    assert outcome(run) == ("Complete", "ScriptsEnded")


@pytest.mark.essential
def test_a_run_that_gains_no_round_says_so_and_stays_complete(run: Run) -> None:
    assert run.start(looping("1"), "--rounds", "1").wait() == 0
    before, job = outcome(run), run.path / "job.yaml"
    assert run.start(None, "--rounds", "5").wait() == 2
    assert "stays Complete: the scripts have ended" in run.said()
    job.write_text(job.read_text().replace("'1'", "'3'"))
    assert outcome(run) == before
    assert run.start(None, "--rounds", "5").wait() == 0
    assert "Complete: 3 rounds" in run.said()
