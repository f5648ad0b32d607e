"""The API server accepts an edit of a job that has ended, and the operator reports that it has no effect."""

import json

import pytest
from umbel_cluster.api import Api

from .operator_process import Operator, condition, install, manifest, status, until

pytestmark = pytest.mark.api
SILOS = ["late-1", "late-2", "late-3"]


def test_an_edit_of_a_complete_job_is_reported_until_it_is_reverted(api: Api, operator: Operator) -> None:
    def apply(total: int) -> None:
        api.kubectl("apply", "-f", "-", input=json.dumps(manifest("late", SILOS, rounds={"total": total})))

    install(api, SILOS)
    operator.start()
    apply(5)
    until(lambda: condition(api, "late", "ServerReady"), "a status", told=operator.log)
    # No server runs here, so the test writes the outcome into the status.
    operator.kill()
    outcome = {"type": "Complete", "status": "True", "reason": "ServerExited"}
    complete = {**condition(api, "late", "ServerReady"), **outcome}
    ended = {"conditions": [complete], "completionTime": complete["lastTransitionTime"]}
    api.kubectl("patch", "fj", "late", "--subresource=status", "--type=merge", "-p", json.dumps({"status": ended}))
    operator.start()
    until(lambda: condition(api, "late", "ServerReady").get("reason") == "Ended", "the end", told=operator.log)
    assert not condition(api, "late", "SpecAccepted")

    apply(100)
    stalled = until(lambda: condition(api, "late", "Stalled"), "the edit is reported", told=operator.log)
    assert stalled["message"].startswith("spec.rounds.total: the edit has no effect")
    assert (status(api, "late")["observedGeneration"], status(api, "late")["round"]["total"]) == (2, 5)
    assert condition(api, "late", "Complete")["status"] == "True"
    advice = "a new job with another name"  # no round was completed, so there is nothing to continue
    until(lambda: advice in api.kubectl("get", "events", "--field-selector=reason=JobEnded"), "an Event")

    apply(5)
    until(lambda: not condition(api, "late", "Stalled"), "the edit is reverted", told=operator.log)
    api.kubectl("delete", "fj", "late", "--timeout=60s")
