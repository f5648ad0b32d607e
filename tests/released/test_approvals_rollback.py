"""After a rollback, the previous release reads the approvals and the audit record of today's commands."""

import asyncio
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from commands import umbel
from unit.operator.agent.asking import AskingSilo
from unit.operator.agent.silo import client

from umbel_operator.agent.audit import entries
from umbel_operator.agent.storage import audit_record
from umbel_operator.agent.storage.in_folder import FolderStorage
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.agent.values.request import request_of, requests_text

from .releases import PREVIOUS, taken_from

pytestmark = pytest.mark.process

COMMANDS = """
import sys
from umbel_operator.cli.agent.agent import agent
assert sys.modules["umbel_operator"].__file__.startswith(sys.path[0])
for command in ("pending", "audit"):
    agent([command, *sys.argv[1:]], standalone_mode=False)
"""


def test_a_change_request_and_the_audit_record_are_read(tmp_path: Path) -> None:
    silo = AskingSilo(tmp_path)
    storage = FolderStorage(silo.state)
    where = [f"--site={silo.file}", f"--state-dir={silo.state}"]
    request = request_of(client())
    asyncio.run(storage.approvals.write_requests(requests_text({request.name: request})))
    umbel("agent", "deny", "digits", "--until-changed", *where)
    asyncio.run(storage.approvals.write_requests(requests_text({request.name: replace(request, uid="second")})))
    removals = [entries.state_pruned(Owner.of(client()), 0), entries.image_pruned(request.image, 0)]
    removals += [{**entry, "audit": entries.PRUNE_FAILED} for entry in removals]
    asyncio.run(audit_record.append(storage.record, [{**entry, "by": "ada"} for entry in removals]))
    assert umbel("agent", "pending", *where).splitlines()[1].endswith("Waiting")

    path = os.pathsep.join(str(taken_from(PREVIOUS, part, tmp_path)) for part in ("operator", "runtime"))
    command = [sys.executable, "-P", "-c", COMMANDS, *where]
    output = subprocess.check_output(command, env={**os.environ, "PYTHONPATH": path}, text=True)
    assert output.splitlines()[1].endswith("Waiting")
    assert output.count("prune-failed") == 2
    assert "5 entries, intact" in output
