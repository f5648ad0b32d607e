"""What a silo's agent and a device have stored under an earlier release still binds them."""

import json
from pathlib import Path

from unit.operator.agent.asking import AskingSilo
from unit.operator.agent.private_jobs import BUDGET

from umbel.client.reporting.ending import final_job
from umbel.client.storage.job_ledger import JobLedger
from umbel.privacy.participation_count import ParticipationCount

from .releases import extract, files

SPENT = {"547be614": "3.716", "c16113df": "3.801"}  # as each release's `umbel agent ledger` has printed it


@files("silo-state.tar.gz")
async def test_answers_ledger_and_audit_record_hold(file: Path, tmp_path: Path) -> None:
    silo = AskingSilo(tmp_path, budget=BUDGET)
    extract(file, tmp_path)
    async with silo.running():
        for client in json.loads((tmp_path / "clients.json").read_text()).values():
            silo.hub.put(client)
        assert await silo.decided("approved", "denied", "waiting") == ["PolicyAllows", "Denied", "ApprovalPending"]
    assert (await silo.command("ledger")).splitlines()[1].split()[-2:] == ["8", SPENT[file.parent.name]]
    assert "entries, intact" in await silo.command("audit")


@files("device-state.tar.gz")
def test_a_device_keeps_its_counts(file: Path, tmp_path: Path) -> None:
    """It has finished one job, and has done two tasks of another."""
    extract(file, tmp_path)
    state = tmp_path / "state"
    with JobLedger.locked(state, 2) as ledger:
        assert [ledger.may_join(uid) for uid in ("finished", "open", "new")] == [False, True, False]
    count = ParticipationCount(state, "open")
    count.close()
    assert (count.remaining(5), final_job(state)) == (3, "finished")
    with JobLedger.locked(state, 1) as ledger:  # as without --jobs
        ledger.require_no_job_folder()
        assert (ledger.used, ledger.current, ledger.copies.count("open", "participations")) == (2, "open", 2)
