"""A silo's state directory passes from the previous release to today's agent, and back."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest
import yaml
from commands import umbel
from unit.operator.agent.silo import client

from umbel_operator.agent.backends.process import launcher
from umbel_operator.agent.backends.process.process_client import SignalProcess
from umbel_operator.agent.storage.directory import StateDirectory
from umbel_operator.agent.storage.in_folder import FolderStorage
from umbel_operator.agent.values.request import request_of, requests_text
from umbel_operator.cli.agent.agent import agent

from .releases import HERE, PREVIOUS, taken_from

HACK = HERE.parents[1] / "hack"
START_CLIENT = """
import asyncio, pathlib, sys
from administrator_view import plan_start
backend, plan = asyncio.run(plan_start(pathlib.Path(sys.argv[1])))
asyncio.run(backend.execute(plan))
"""
# Checks the record as `umbel agent audit` does, and then adds an entry as the agent does.
VERIFY_AND_APPEND = """
import asyncio, pathlib, sys
from umbel_operator.agent.audit import entries
from umbel_operator.agent.storage import audit_record, in_folder
from umbel_operator.cli.agent.agent_audit import audit_command
folder, last_hash = pathlib.Path(sys.argv[1]), sys.argv[2]
options = [f"--site={folder}/site.yaml", f"--state-dir={folder}/state", f"--expect={last_hash}"]
audit_command.main(options, standalone_mode=False)
record = audit_record.AuditRecord(in_folder.FolderStorage(folder / "state").record)
record.note(*entries.stopped("other-x", {"other": "1-2"}))
asyncio.run(record.save())
"""

pytestmark = pytest.mark.process


@pytest.fixture
def run_in_previous(tmp_path: Path) -> Callable[..., str]:
    """Returns a function that runs a program with the previous release, and returns what it prints."""
    sources = tmp_path / "release"
    sources.mkdir()
    for part in ("runtime", "operator", "tests/unit/operator", "tests/manifests.py"):
        taken_from(PREVIOUS, part, sources)
    path = os.pathsep.join(map(str, (sources / "runtime", sources / "operator", sources / "tests", HACK)))

    def run(program: str, *arguments: str | Path) -> str:
        command = [sys.executable, "-c", program, *arguments]
        return subprocess.check_output(command, env={**os.environ, "PYTHONPATH": path}, text=True)

    return run


def write_site(folder: Path, **process: object) -> None:
    """The site's Python is a stand-in that only stays alive, since no server is there for a client."""
    python = folder / "python"
    python.write_text("#!/bin/sh\nexec sleep 600\n")
    python.chmod(0o755)
    site = {"silo": "hospital-a", "policy": {"images": ["*"]}, "datasets": {"named": {}}}
    (folder / "site.yaml").write_text(yaml.safe_dump({**site, "process": {"python": str(python), **process}}))
    (folder / "state/clients").mkdir(parents=True, exist_ok=True)


def test_a_running_client_is_adopted_without_a_restart(
    run_in_previous: Callable[..., str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """For containers and Slurm, test_administrator.py compares the digests that decide this."""
    monkeypatch.syspath_prepend(HACK)
    from administrator_view import plan_start

    write_site(tmp_path)
    run_in_previous(START_CLIENT, tmp_path)
    (started,) = StateDirectory(tmp_path / "state").all()
    assert started.start is not None
    try:
        _, plan = asyncio.run(plan_start(tmp_path))
        assert plan.actions == []
        assert launcher.observe(started.folder, started.start.token).leader

        write_site(tmp_path, environment={"CHANGED": "1"})
        _, plan = asyncio.run(plan_start(tmp_path))
        assert isinstance(plan.actions[-1], SignalProcess), "other settings do restart it"
    finally:
        launcher.kill(started.folder, started.start.token)


def test_both_releases_verify_a_record_after_two_decisions_at_the_same_moment(
    run_in_previous: Callable[..., str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("XDG_STATE_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    write_site(tmp_path)
    options = [f"--site={tmp_path}/site.yaml", f"--state-dir={tmp_path}/state"]
    first = request_of(client())
    second = replace(first, name="other-x", job="other", uid="other")
    requests = requests_text({request.name: request for request in (first, second)})
    asyncio.run(FolderStorage(tmp_path / "state").approvals.write_requests(requests))

    def decide(verb: str, job: str) -> None:
        agent.main([verb, job, *options], standalone_mode=False)

    with ThreadPoolExecutor() as pool:
        list(pool.map(decide, ("approve", "deny"), ("digits", "other")))
    *_, summary = umbel("agent", "audit", *options).splitlines()
    assert summary.startswith("2 entries, intact; the last hash is ")
    last_hash = summary.split()[-1]

    assert run_in_previous(VERIFY_AND_APPEND, tmp_path, last_hash).splitlines()[-1] == summary
    assert "3 entries, intact" in umbel("agent", "audit", *options, f"--expect={last_hash}")
