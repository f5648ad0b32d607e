"""`umbel conformance` finds the fault of each client that has one."""

from __future__ import annotations

import re
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import yaml

from umbel.conformance import runner
from umbel.job import FederatedJob, load, parse, resolve

pytestmark = pytest.mark.process
ODD = Path(__file__).with_name("odd_client.py")
EXAMPLE = Path(__file__).resolve().parents[2] / "examples/c-client"


FAULTS = {
    "version": ("joins", "protocol_versions in Hello is [9], without 1"),
    "examples": ("joins", "num_examples in Declare is 0"),
    "fetch": ("trains", "it did not fetch the model"),
    "length": ("trains", "the update has 2596 bytes, its header says 2600; right is 2600"),
    "digest": ("trains", "the digest in the update's commit is not that of its data"),
    "steps": ("trains", "steps_done is 2, more than steps_planned (1)"),
    "finite": ("trains", "a value of the update is wrong: NOT_FINITE"),
    "zero": ("trains", "the update is zero; "),
    "parameters": ("subtracts", "the update is the trained model; subtract the received one"),
    "repetition": ("repeats", "the update of round 1 did not come within"),
    "again": ("repeats", "the second update differs from the first; "),
    "later": ("ignores", "the update of round 2 did not come within"),
    "token": ("returns", "(epoch, round, attempt) of the update is (1, 1, 1), and of the task (2, 1, 1)"),
    "reconnect": ("returns", "its process ended with exit code 0 before a session"),
    "refusal": ("obeys", "it came back after a permanent refusal"),
    "stored": ("finishes", "it ended the session instead of sending stored"),
    "trust": ("distrusts-name", "it opened a session with a server that it cannot trust"),
}


def results(job: FederatedJob, folder: Path, wrong: str, *checks: str) -> AsyncIterator[runner.Result]:
    command = (sys.executable, str(ODD), wrong, "{url}", "{name}", "{tls}")
    return runner.run(job, EXAMPLE, folder, runner.Candidate(command, "grpcs", 3.0, "device"), checks)


async def found(tmp_path: Path, wrong: str, *checks: str) -> dict[str, str]:
    job = resolve(load(EXAMPLE / "job.yaml"))
    return {result.check: result.fault async for result in results(job, tmp_path, wrong, *checks)}


@pytest.mark.parametrize("wrong", FAULTS)
async def test_each_fault_is_found(tmp_path: Path, wrong: str) -> None:
    check, fault = FAULTS[wrong]
    assert re.match(re.escape(fault), (await found(tmp_path, wrong, check))[check])


async def test_without_its_faults_the_same_client_is_right(tmp_path: Path) -> None:
    checks = ("trains", "subtracts", "repeats", "ignores", "returns", "finishes")
    assert await found(tmp_path, "nothing", *checks) == dict.fromkeys(checks, "")


async def test_a_client_may_declare_other_examples_while_it_trains(tmp_path: Path) -> None:
    assert await found(tmp_path, "declares", "trains", "finishes") == {"trains": "", "finishes": ""}


async def test_a_device_of_a_pool_has_to_name_itself(tmp_path: Path) -> None:
    manifest = yaml.safe_load((EXAMPLE / "job.yaml").read_text())
    spec = manifest["spec"]
    del spec["silos"]
    spec |= {"pool": {"name": "phones"}, "privacy": {"minCohort": 3, "allowSmallCohort": True}}
    spec["rounds"] |= {"updates": 3, "quorum": 3}
    (result,) = [result async for result in results(resolve(parse(manifest)), tmp_path, "nothing", "joins")]
    assert "umbel-device must name the device" in result.fault
