"""`umbel conformance` finds the fault of each client that has one, and none in `umbel client`."""

import sys
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from umbel.conformance import runner, suite
from umbel.job import FederatedJob, load, parse, resolve
from umbel.wire import umbel_pb2 as pb

pytestmark = pytest.mark.process
ODD = Path(__file__).with_name("odd_client.py")
EXAMPLE = Path(__file__).resolve().parents[2] / "examples/c-client"
GONE = ("it sent nothing instead of an update", "its process exited with code 1")  # whichever is seen first

FAULTS = {
    "version": ("joins", "protocol_versions in Hello is [9], without 1"),
    "examples": ("joins", "num_examples in Declare is 0"),
    "fetch": ("trains", "it did not fetch the model"),
    "length": ("trains", "the update has 2596 bytes, its header says 2600; expected 2600"),
    "digest": ("trains", "the digest in the update's commit does not match its data"),
    "steps": ("trains", "steps_done is 2, more than steps_planned (1)"),
    "finite": ("trains", "a value of the update is wrong: NOT_FINITE"),
    "zero": ("trains", "the update is zero; "),
    "parameters": ("subtracts", "the update is the trained model; subtract the received one"),
    "mu": ("regularises", "mu does not change its update; "),
    "repetition": ("repeats", "the update of round 1 did not arrive within"),
    "again": ("repeats", "the second update differs from the first; "),
    "later": ("ignores", "the update of round 2 did not arrive within"),
    "token": ("returns", "(epoch, round, attempt) of the update is (1, 1, 1), and of the task (2, 1, 1)"),
    "reconnect": ("returns", "its process exited with code 0 before a session"),
    "refusal": ("obeys", "it reconnected after a permanent refusal"),
    "stored": ("finishes", "it ended the session instead of sending stored"),
    "trust": ("distrusts-name", "it opened a session with a server that it cannot trust"),
    "NO_COMMON_VERSION": ("obeys-version", "it reconnected after a permanent refusal"),
    "BAD_EXAMPLE_COUNT": ("obeys-examples", "it reconnected after a permanent refusal"),
    "REPLACED": ("obeys-replaced", "it reconnected after a permanent refusal"),
    "PROTOCOL_ERROR": ("obeys-protocol", "it reconnected after a permanent refusal"),
    "NOT_READY": ("waits", "its process exited with code 0 before a session"),
    "SHUTTING_DOWN": ("waits", "its process exited with code 0 before a session"),
    "haste": ("slows", "it reconnected 9 times within"),
    "failure": ("ends", "its process keeps running after the job has finished"),
    "unverified": ("verifies", "it trained a corrupt model; "),
    "half": ("downloads", "it trained with a part of the model"),
    "missing": ("skips", GONE),
    "offset": ("uploads", "the upload cannot be read: it begins at byte 1000, but GetHeld says 1300"),
    "RESOURCE_EXHAUSTED": ("persists", "the update of round 1 did not arrive within"),
    "PERMISSION_DENIED": ("desists", "it sent the update again after PERMISSION_DENIED"),
    "ROUND_CLOSED": ("drops", "it sent the update again after ROUND_CLOSED"),
    "REJECTED": ("concedes", "it sent the update again after REJECTED"),
    "twice": ("keeps", "it trained again; "),
    "nothing": ("yields", "it keeps sending the update of a task that was cancelled"),
    "deadline": ("expires", GONE),
    "uncounted": ("counts", "participations_left is 0 before its first task; "),
    "forgets": ("counts", "participations_left is 2 after one task and a restart; "),
    "recount": ("recounts", "it did not decline a task beyond maxParticipations"),
    "unbounded": ("counts", "it did not decline a task beyond maxParticipations"),
}


@pytest.fixture(scope="module", autouse=True)
def _each_model_is_made_once() -> Iterator[None]:
    """Caches initial models, because making one starts a process."""
    made, make = {}, runner.starting_state

    async def once(job: FederatedJob, *more: Any) -> Any:
        if job.spec.app.client not in made:
            made[job.spec.app.client] = await make(job, *more)
        return made[job.spec.app.client]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(runner, "starting_state", once)
        yield


def results(job: FederatedJob, folder: Path, wrong: str, *checks: str) -> AsyncIterator[runner.Result]:
    command = (sys.executable, str(ODD), wrong, "{url}", "{name}", "{tls}")
    return runner.run(job, EXAMPLE, folder, runner.Candidate(command, "grpcs", 3.0, "device"), checks)


async def found(tmp_path: Path, wrong: str, *checks: str) -> dict[str, str]:
    job = resolve(load(EXAMPLE / "job.yaml"))
    return {result.check: result.fault async for result in results(job, tmp_path, wrong, *checks)}


@pytest.mark.parametrize("wrong", FAULTS)
async def test_each_fault_is_found(tmp_path: Path, wrong: str) -> None:
    check, fault = FAULTS[wrong]
    assert (await found(tmp_path, wrong, check))[check].startswith(fault)


async def test_without_its_faults_the_same_client_is_right(tmp_path: Path) -> None:
    checks = ("trains", "subtracts", "repeats", "ignores", "returns", "finishes")
    assert await found(tmp_path, "nothing", *checks) == dict.fromkeys(checks, "")


async def test_a_client_may_declare_other_examples_while_it_trains(tmp_path: Path) -> None:
    assert await found(tmp_path, "declares", "trains", "finishes") == {"trains": "", "finishes": ""}


def pool_job() -> FederatedJob:
    manifest = yaml.safe_load((EXAMPLE / "job.yaml").read_text())
    spec = manifest["spec"]
    del spec["silos"]
    spec |= {"pool": {"name": "phones"}, "privacy": {"minCohort": 3, "allowSmallCohort": True}}
    spec["rounds"] |= {"updates": 3, "quorum": 3}
    return resolve(parse(manifest))


async def test_a_device_of_a_pool_has_to_name_itself(tmp_path: Path) -> None:
    (result,) = [result async for result in results(pool_job(), tmp_path, "nameless", "joins")]
    assert "umbel-device must name the device" in result.fault


async def test_a_device_of_a_pool_has_to_remember_its_job(tmp_path: Path) -> None:
    (result,) = [result async for result in results(pool_job(), tmp_path, "forgets", "remembers")]
    assert result.fault.startswith("it joined a second job after a restart")


async def test_a_device_of_a_pool_has_to_stay_away(tmp_path: Path) -> None:
    (result,) = [result async for result in results(pool_job(), tmp_path, "haste", "rests")]
    assert result.fault.startswith("it reconnected before the 3 s were over")


@pytest.mark.parametrize(
    ("odd", "check", "note"),
    [
        ("anew", "downloads", "at byte 0"),
        ("anew", "uploads", "at byte 0"),
        ("haste", "rests", "as a device of a pool"),
        ("nothing", "counts", "does not offer counts-participations"),
    ],
)
async def test_what_is_optional_is_only_noted(tmp_path: Path, odd: str, check: str, note: str) -> None:
    (result,) = [result async for result in results(resolve(load(EXAMPLE / "job.yaml")), tmp_path, odd, check)]
    assert not result.fault
    assert note in result.note


@pytest.mark.parametrize("scheme", ["grpcs", "https"])
async def test_the_client_in_python_does_everything_right(tmp_path: Path, scheme: str) -> None:
    """Over gRPC it is a silo, and over HTTP a device of a pool."""
    job = pool_job() if scheme == "https" else resolve(load(EXAMPLE / "job.yaml"))
    command = (
        *(sys.executable, "-m", "umbel", "client", "--server", "{url}", "--server-name", "{name}", "--tls", "{tls}"),
        *("--client", "client:app", "--path", str(EXAMPLE), "--dataset", "digits-3-of-3", "--state", "{folder}"),
    )
    candidate = runner.Candidate(command, scheme, 60.0, "device", at_once=3)
    done = {result.check: result async for result in runner.run(job, EXAMPLE, tmp_path, candidate, ())}
    assert {name: result.fault for name, result in done.items()} == dict.fromkeys(runner.names(), "")
    assert not done["uploads"].note
    assert not done["rests"].note
    assert not done["counts"].note
    assert bool(done["remembers"].note) == (job.spec.pool is None)


def test_every_refusal_has_a_check() -> None:
    """The exception only answers a client's own request, and this server does not offer pausing."""
    promised = " ".join(check.promise for check in suite.CHECKS.values())
    assert [name for name, number in pb.RefusalReason.items() if number and name not in promised] == ["PAUSED"]
