"""What `umbel submit` says while a job waits."""

from types import SimpleNamespace

import pytest

from umbel_operator.cli.submit import as_run


def test_a_client_that_keeps_failing_is_named_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(as_run, "USUAL_START_SECONDS", 0)
    notes: list[str] = []
    shown = as_run.JobAsRun(SimpleNamespace(note=notes.append, show=lambda status: None))
    waiting = {"type": "Progressing", "status": "True", "reason": "WaitingForSilos", "message": ""}
    for row in 3 * [{"state": "Failing", "failure": "Code"}, {"state": "Connected"}]:
        status = {"conditions": [waiting], "silos": {"rows": [{"name": "north", **row}]}}
        shown.show({"metadata": {"name": "study", "namespace": "default"}, "spec": {}, "status": status})
    (remedy,) = (note for note in notes if "correct the code" in note)
    assert remedy.startswith("warning: the job's code failed in north")
