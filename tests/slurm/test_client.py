"""A real client in a real Slurm job sends its partial update on TERM, wherever the signal comes from."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from process.harness import APP, Control, Processes, manifest
from slurm_center import running_center

from umbel_operator.agent.backends.slurm.scheduler.job_status import JobPhase, unasked_status

from .served_job import ALONE, SILO, Federation, worked
from .user import SlurmUser

pytestmark = pytest.mark.slurm


@pytest.fixture(params=["pgid", "linuxproc"])
def user(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, tmp_path: Path
) -> Iterator[SlurmUser]:
    with (
        running_center(tmp_path_factory, "client", tracking=request.param) as site,
        SlurmUser.at(site, tmp_path) as made,
    ):
        yield made


@pytest.mark.parametrize("how", ["signalled", "cancelled", "preempted", "limited"])
async def test_a_client_that_is_told_to_end_sends_its_partial_update(
    user: SlurmUser, processes: Processes, tmp_path: Path, how: str
) -> None:
    control = Control(tmp_path / "control")
    control.order("fit.1", "slow")  # at its third step, until WrapUp
    job = manifest([SILO], **ALONE, rounds={"total": 2, "timeoutSeconds": 600}, evaluation={"everyRounds": 0})
    federation = Federation(processes, tmp_path, job, APP)
    command = federation.client("--stop-seconds", "60", UMBEL_TEST_CONTROL=control.folder)
    id = await user.submit(command, site={"partition": "fl"}, cpus_per_task=4, term_seconds=30)
    await user.until(id, lambda job, found: control.at(SILO, "fit", 1) is not None)
    if how == "signalled":
        await user.slurm.cancel(id, "TERM")
    elif how == "cancelled":
        await user.slurm.cancel(id)
    elif how == "preempted":
        await user.submit(["true"], name="umbel-hi", site={"partition": "hi"}, cpus_per_task=4)
    elif how == "limited":
        user.site.run("scontrol", "update", f"JobId={id}", "TimeLimit=1")
    ended, found = await user.until_phase(id, JobPhase.ENDED)
    assert "round 1: update accepted (3 steps)" in user.said()
    reasons = {"signalled": "Stopped", "cancelled": "Cancelled", "preempted": "Preempted", "limited": "TimeLimit"}
    assert found.reason in {reasons[how], "Stopped"}
    assert (unasked_status(ended, notice=30).reason == "StoppedEarly") == (how == "signalled")
    again = await user.submit(command)  # the next attempt trains the next round
    _, found = await user.until_phase(again, JobPhase.ENDED)
    assert found.reason == "Completed"
    assert worked(federation.history()) == [(1, 0), (0, 1)]
