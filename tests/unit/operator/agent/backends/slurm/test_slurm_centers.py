"""What differs between real HPC centers: memory options, signals, routes to a registry, and the agent's node."""

import asyncio
import contextlib
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from unit.operator.agent.bench import SLURM, Queue
from unit.operator.agent.silo import KEY, client, site_file
from unit.operator.agent.slurm_request import request

from umbel_operator.agent.backends.local.actions import record_start
from umbel_operator.agent.backends.slurm import backend as slurm_backend
from umbel_operator.agent.backends.slurm.backend import SlurmBackend
from umbel_operator.agent.backends.slurm.images import ImagePulls
from umbel_operator.agent.backends.slurm.job import FORWARD_NOTICE
from umbel_operator.agent.backends.slurm.jobs import ImageState, PullImage
from umbel_operator.agent.settings.outlet import OutletSettings
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage import directory
from umbel_operator.agent.storage.directory import StateDirectory
from umbel_operator.agent.storage.image_files import ImageFile
from umbel_operator.agent.values.client_records import ClientStart, Owner
from umbel_operator.agent.values.federatedclient import ServerAddress
from umbel_operator.agent.values.plan import Draft

SERVER = {"url": "grpcs://203.0.113.9:30443", "name": "digits.default.umbel.internal"}


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, ["--mem=8192M"]),
        ({"mem-per-cpu": "4G"}, ["--mem-per-cpu=4G"]),
        ({"mem": "0"}, ["--mem=0"]),
        ({"mem": ""}, []),
    ],
)
def test_a_sites_memory_option_replaces_the_jobs_request(options: dict[str, str], expected: list[str]) -> None:
    arguments = request({"limits": {"memory": "8Gi"}}, options=options).options("n", "c").arguments()
    assert [argument for argument in arguments if argument.startswith("--mem")] == expected


def test_the_hub_learns_that_a_memory_request_is_overridden(tmp_path: Path) -> None:
    queue = Queue(tmp_path, slurm={**SLURM, "options": {"mem": ""}})
    queue.change(resources={"limits": {"memory": "1Gi"}})
    queue.begin()
    queue.become(queue.active[0].id, "RUNNING")
    queue.settle()
    assert "the site file overrides the memory" in queue.words()


# ---- the notice of the time limit

# `pause` would miss a signal that arrives just before it.
STOPS_AT_TERM = "import signal as s; s.pthread_sigmask(s.SIG_BLOCK, [15]); print(flush=True); s.sigwait([15]); exit(75)"


@pytest.mark.parametrize("number", [signal.SIGURG, signal.SIGTERM])
def test_the_task_turns_a_notice_into_term(number: signal.Signals) -> None:
    command = ["/bin/sh", "-c", FORWARD_NOTICE, "sh", sys.executable, "-c", STOPS_AT_TERM]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as task:
        assert task.stdout is not None
        task.stdout.readline()
        task.send_signal(number)
        assert task.wait(60) == 75


@pytest.mark.parametrize(("line", "code"), [("true", 0), ("exit 2", 2), ("exit 127", 127), ("kill -9 $$", -9)])
def test_the_task_ends_as_its_client_does(line: str, code: int) -> None:
    assert subprocess.call(["/bin/sh", "-c", FORWARD_NOTICE, "sh", "/bin/sh", "-c", line]) == code


# ---- an agent that moves to another node


@pytest.fixture
def behind_outlet(tmp_path: Path) -> Queue:
    queue = Queue(tmp_path)
    queue.outlet = "login1:4000"
    queue.begin()
    return queue


def test_a_queued_job_keeps_its_place_when_the_outlet_moves(behind_outlet: Queue) -> None:
    queue = behind_outlet
    (job,) = queue.active
    queue.outlet = "login2:4000"
    queue.settle()
    queue.now += 60
    queue.become(job.id, "RUNNING", started=queue.now)
    queue.settle()
    assert queue.told == []
    assert queue.only.start is not None
    assert queue.only.start.outlet == "login2:4000"


@pytest.mark.parametrize("is_seen", [True, False])
def test_a_job_that_started_before_the_move_is_restarted(behind_outlet: Queue, is_seen: bool) -> None:
    queue = behind_outlet
    (job,) = queue.active
    started = queue.now
    queue.now += 30
    queue.outlet = "login2:4000"
    if not is_seen:  # the agent's view of the queue is older than the start
        queue.one_pass()
    queue.become(job.id, "RUNNING", started=started)
    queue.settle()
    assert queue.told == [(job.id, "TERM")]
    assert len(queue.active) == 1


def test_a_move_hides_no_other_change(behind_outlet: Queue) -> None:
    (job,) = behind_outlet.active
    behind_outlet.outlet = "login2:4000"
    behind_outlet.change(resources={"limits": {"cpu": "2"}})
    behind_outlet.settle()
    assert behind_outlet.told == [(job.id, "")]


def test_the_batch_script_reads_the_outlets_address_when_it_starts(tmp_path: Path) -> None:
    folder = tmp_path / "it's here"
    folder.mkdir()
    (tmp_path / "srun").write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    (tmp_path / "srun").chmod(0o755)
    job = replace(request(), folder=folder, outlet="login1:4000", environment={"PATH": f"{tmp_path}:/usr/bin:/bin"})
    record_start(folder, ClientStart("t", 1, 0.0, job.server, "", outlet="[fd00::2]:4001"))
    words = subprocess.check_output(["/bin/sh", "-c", job.script("t")], text=True).splitlines()
    assert "--server=grpcs://[fd00::2]:4001" in words


@pytest.mark.parametrize(
    ("settings", "host"),
    [
        ({"listen": "0.0.0.0:0"}, "login2"),
        ({"listen": "[::]:0", "address": "gateway"}, "gateway"),
        ({"listen": "10.0.0.1:0"}, "10.0.0.1"),
    ],
)
def test_an_outlet_on_all_interfaces_is_reached_by_its_nodes_name(settings: dict[str, str], host: str) -> None:
    assert OutletSettings.model_validate(settings).advertised_host("login2") == host


# ---- images; tests/slurm/test_images.py has the real Apptainer


def site_with_apptainer(tmp_path: Path, program: str) -> SiteFile:
    """Returns a site whose Apptainer is a shell program that adds a line to the file `calls` each time it runs."""
    apptainer = tmp_path / "apptainer"
    apptainer.write_text(f"#!/bin/sh\necho pull >>{tmp_path}/calls\n{program}\n")
    apptainer.chmod(0o755)
    return site_file(datasets={"named": {}}, slurm={"container": {"program": str(apptainer)}})


async def submit_with_apptainer(tmp_path: Path, program: str, uid: str) -> str:
    """Reconciles a client until it is submitted, and returns its batch script."""
    site = site_with_apptainer(tmp_path, program)
    wanted = client(job={"name": "digits", "namespace": "default", "uid": uid}, server=SERVER)
    state = StateDirectory(tmp_path)
    (tmp_path / "clients").mkdir(exist_ok=True)
    directory.make(state.folder(Owner.of(wanted)), Owner.of(wanted), KEY)
    scheduler = Mock(queue=AsyncMock(return_value=[]), history=AsyncMock(return_value={}))
    scheduler.submit = AsyncMock(return_value="1")
    backend = SlurmBackend(state, scheduler, 60)
    async with asyncio.timeout(60):
        while not scheduler.submit.called:
            draft: Any = Draft()
            (await backend.observe(wanted.name, wanted, site)).run(True, draft)
            await backend.execute(draft)
    return str(scheduler.submit.call_args.args[0])


def test_an_image_is_pulled_once_before_the_submission(tmp_path: Path) -> None:
    for uid in ("first", "second"):
        script = asyncio.run(submit_with_apptainer(tmp_path, 'echo "$5" >"$4"', uid))
        (file,) = tmp_path.glob("image-files/*.sif")
        assert f" {file} " in script
        assert "docker://" not in script
    assert file.read_text() == f"docker://{client().image}\n"
    assert (tmp_path / "calls").read_text() == "pull\n"


async def test_an_outdated_plan_pulls_an_image_again_only_if_it_was_removed(tmp_path: Path) -> None:
    """A pull can end between a worker's observation and the action that the worker plans from it."""
    slurm = site_with_apptainer(tmp_path, 'echo "$5" >"$4"').slurm
    assert slurm is not None
    file = ImageFile.of(tmp_path, client().image, "first")
    pulls = ImagePulls({})

    async def pulls_after_the_action() -> int:
        before = asyncio.all_tasks()
        pulls.start(PullImage(file, slurm))
        await asyncio.gather(*asyncio.all_tasks() - before)
        assert await pulls.observe(file) == ImageState(file, exists=True, failed=False)
        return (tmp_path / "calls").read_text().count("pull")

    assert await pulls_after_the_action() == 1
    assert await pulls_after_the_action() == 1
    file.remove()  # as `umbel agent prune` does
    assert await pulls_after_the_action() == 2


def test_the_compute_nodes_pull_an_image_that_the_agent_cannot(tmp_path: Path) -> None:
    script = asyncio.run(submit_with_apptainer(tmp_path, 'touch "$4"; exit 1', "first"))
    assert f" docker://{client().image} " in script
    assert [file.suffix for file in tmp_path.glob("image-files/*")] == [".name"]


def test_a_tag_is_pulled_again_for_each_client(tmp_path: Path) -> None:
    assert ImageFile.of(tmp_path, "ct:latest", "first") != ImageFile.of(tmp_path, "ct:latest", "second")


# ---- the shared file system


async def test_the_watch_reads_only_the_folders_of_started_clients(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = StateDirectory(tmp_path)
    (tmp_path / "clients").mkdir()
    owners = {name: Owner(name, name, "default", "uid") for name in ("ended", "started")}
    for owner in owners.values():
        directory.make(state.folder(owner), owner, KEY)
    record_start(state.folder(owners["started"]), ClientStart("t", 1, 0.0, ServerAddress("", ""), ""))
    backend = SlurmBackend(state, Mock(queue=AsyncMock(return_value=[])), 60)
    await backend.known()
    read = Mock(wraps=directory._read_folder)
    monkeypatch.setattr(directory, "_read_folder", read)
    monkeypatch.setattr(slurm_backend, "POLL_SECONDS", 0)
    changes: asyncio.Queue[str] = asyncio.Queue()
    watching = asyncio.create_task(backend.watch(changes.put_nowait))
    async with asyncio.timeout(60):
        assert {await changes.get(), await changes.get()} == {"ended", "started"}
        (state.folder(owners["started"]) / "report.json").write_text("{}")
        assert await changes.get() == "started"
    watching.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await watching
    assert {call.args[0].name for call in read.call_args_list} == {"started-uid"}
