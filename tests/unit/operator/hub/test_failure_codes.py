"""A failure code in a job's status, and in `umbel status`."""

import json

import pytest

from umbel.common.contracts.failure_codes import CODE_KEEPS_FAILING as CODE
from umbel.common.contracts.failure_codes import UNKNOWN, FailureCode
from umbel_operator.agent.values.managed_client import gave_up
from umbel_operator.cli.results import job_screen

from .world import SILOS, started


@pytest.mark.parametrize(("sent", "shown"), [(CODE.name, CODE), ("patient 4711 {0}", UNKNOWN)])
def test_the_hub_looks_up_the_cause_and_the_remedy(sent: str, shown: FailureCode) -> None:
    world = started()
    rows = [{"name": silo, "state": "Ended"} for silo in SILOS]
    rows[0] |= {"failure": "Code", "code": sent}
    world.serve("Failed", reason=shown.name, message=shown.message, silos=rows)
    world.settle()
    assert world.said("Failed") == world.said("SilosFailing") == ("True", shown.name)
    assert world.condition("SilosFailing")["message"] == f"{shown.name} in {SILOS[0]}: {shown.message}"
    assert world.status["silos"]["rows"][0]["code"] == shown.name
    assert shown.remedy in " ".join(" ".join(job_screen.lines(world.obj)).split())
    assert "4711" not in json.dumps(world.status)


def test_a_code_on_the_sample_fails_the_job_at_the_first_exit_of_its_server() -> None:
    world = started()
    world.ends(2, f"umbel: a warning\numbel: {CODE.name}: train.py, line 3: {CODE.message}\n", restarts=0)
    world.settle()
    assert world.said("Failed") == ("True", CODE.name)
    assert world.condition("Failed")["message"] == f"train.py, line 3: {CODE.message}"


def test_an_agent_reports_only_the_fields_that_its_status_has() -> None:
    diagnosis = gave_up(json.dumps({"failure": {"reason": "Code", "code": CODE.name}}), shares_exceptions=True)
    assert diagnosis is not None
    assert diagnosis.failure is not None
    assert diagnosis.failure.as_json() == {"reason": "Code"}
