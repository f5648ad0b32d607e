"""Ordinary script code behaves the same in a pod as under `umbel run`."""

import pytest

from .two_clusters import SILOS, Federation

pytestmark = pytest.mark.cluster


def test_code_behaves_as_in_its_own_script(federation: Federation, troubled: str) -> None:
    """Covers worker processes with every start method, signal handlers, an event loop, logging, and `sys.exit`."""
    app = {"image": troubled, "client": "scripted:app"}
    rounds = {"total": 1, "timeoutSeconds": 300}
    # One silo exits in its evaluation, which would fail the preflight.
    with federation.job("scripted", app=app, rounds=rounds, metrics=[], preflight=False) as job:
        job.until_complete()
        told = job.first_round()["members"]
        assert told["full"] == len(SILOS), told
        assert {m["name"]: m["value"] for m in job.status["metrics"] if m["phase"] == "evaluate"} == {
            "loss": pytest.approx(4)
        }
