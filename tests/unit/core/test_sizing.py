"""A job that does not fit is told which setting to raise. Files stand in for the kernel's view of a container."""

import asyncio
import json
import math
import os
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from needs import linux_only
from safetensors.numpy import save_file
from unit.client.fakes import EAGER, Adding, FakeServer, user_code
from unit.core.sized_jobs import SLOW_LINK, container, job

from umbel.client.connection.training_member import TrainingMember
from umbel.common.contracts.failure_report import describe_end
from umbel.runner.planning.estimate import ModelSize, model_size
from umbel.server.initial_model import LoadedModel
from umbel.server.starting_state import starting_state
from umbel.server.storage.checkpoint_store import CheckpointStore
from umbel.sizing import advice, machine
from umbel.sizing.job import job_needs
from umbel.sizing.need import GIB, MIB
from umbel.sizing.silo import SiloTooSmall
from umbel.tensors.layout import Layout

ROOT = Path(__file__).parents[3]


def bfloat16(billions: float) -> Layout:
    return Layout.build([("w", "bfloat16", (round(billions * 1e9),), False)])


@pytest.mark.parametrize(
    ("cgroup", "limits", "expected"),
    [
        ("0::/", {"memory.max": GIB}, GIB),
        ("0::/job/step", {"job/memory.max": GIB, "job/step/memory.max": "max"}, GIB),
        ("4:memory:/kubepods/pod", {"memory/memory.limit_in_bytes": GIB}, GIB),
        ("0::/", {"memory.max": "max"}, 64 * GIB),
        ("0::/", {"memory.max": GIB, "meminfo": "MemTotal: 67108864 kB\nSwapTotal: 1048576 kB"}, 2 * GIB),
        ("", {"meminfo": ""}, math.inf),
    ],
)
def test_the_memory_limit_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cgroup: str, limits: dict[str, object], expected: float
) -> None:
    container(tmp_path, monkeypatch, cgroup, limits)
    assert machine.memory_with_swap() == expected


@pytest.mark.parametrize(
    ("limit", "code", "ending"),
    [
        (GIB // 4, -9, "was killed by SIGKILL; it may have needed more than its memory limit of 256 MiB"),
        ("max", -9, "was killed by SIGKILL; the machine may be out of memory"),
        (GIB // 4, -11, "was killed by SIGSEGV"),
    ],
)
def test_a_killed_process_is_told_its_memory_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: object, code: int, ending: str
) -> None:
    container(tmp_path, monkeypatch, "0::/", {"memory.max": limit})
    assert machine.name_memory_limit(describe_end(code)) == ending


@pytest.mark.parametrize(
    ("cgroup", "limits", "expected"),
    [
        ("0::/", {"cpu.max": "max 100000"}, 8),
        ("0::/", {"cpu.max": "250000 100000"}, 2),
        ("0::/", {"cpu.max": "50000 100000"}, 1),
        ("1:cpu,cpuacct:/", {"cpu/cpu.cfs_quota_us": 300000, "cpu/cpu.cfs_period_us": 100000}, 3),
        ("1:cpu,cpuacct:/", {"cpu/cpu.cfs_quota_us": -1}, 8),
    ],
)
def test_the_cpu_limit_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cgroup: str, limits: dict[str, object], expected: int
) -> None:
    container(tmp_path, monkeypatch, cgroup, limits)
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: set(range(8)), raising=False)
    assert machine.cores() == expected


def test_a_billion_weights_outgrow_every_default_and_fit_with_the_advice() -> None:
    needs = job_needs(job(), bfloat16(1))
    hurried = job(evaluation={"timeoutSeconds": 120})
    lines = [*advice.resource_warnings(job(), needs), *advice.timeout_warnings(hurried, needs.transfers, SLOW_LINK)]
    assert [line.split()[0].rstrip(":") for line in lines] == [
        "spec.server.resources.limits.memory",
        "spec.server.checkpoint.size",
        "spec.silos[].resources.limits.memory",
        "state.size",
        "spec.evaluation.timeoutSeconds",
    ]
    assert "set it to 160 plus" in lines[-1], "2 GB at 100 Mbit/s"
    memory, size = needs.server_memory.advised, needs.server_volume.advised
    raised = job(
        server={"resources": {"limits": {"memory": memory}}, "checkpoint": {"size": size}},
        silos=[{"name": n, "dataset": "d", "resources": {"requests": {"memory": "5Gi"}}} for n in "abc"],
    )
    assert advice.resource_warnings(raised, needs) == [lines[3]], "a manifest cannot see the site files"


@pytest.mark.parametrize(
    ("spec", "names_spool"),
    [
        ({}, True),
        ({"privacy": {"secureAggregation": "Everyone"}}, False),
        ({"rounds": {"mode": "Buffered"}}, False),
        ({"strategy": {"name": "Median"}, "privacy": {"allowIndividualRelease": True}}, False),
    ],
)
def test_the_spool_is_advised_only_to_a_job_that_may_have_it(spec: dict[str, object], names_spool: bool) -> None:
    large = job(**spec)
    of_memory = advice.resource_warnings(large, job_needs(large, bfloat16(1)))[0]
    assert of_memory.startswith(advice.MEMORY_SETTING)
    assert ("spool" in of_memory) == names_spool


def test_a_silos_volume_has_room_for_the_frozen_weights_that_a_trainer_saves() -> None:
    """A silo stores four checkpoints, so a backbone of 300 MiB exceeds the default volume of 1 GiB."""
    probe = job(app={"script": "train.py"})
    head = bfloat16(0.00001)
    assert advice.resource_warnings(probe, job_needs(probe, head)) == []
    (warning,) = advice.resource_warnings(probe, job_needs(probe, head, checkpointed_frozen=300 * MIB))
    assert warning.startswith("state.size")


def test_a_server_that_may_fit_only_gets_a_warning(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    container(tmp_path, monkeypatch, "0::/", {"memory.max": 300 * MIB})
    assert "but has 300Mi; raise it to 1Gi" in advice.check_server(job(), bfloat16(0.01), GIB)
    assert advice.advise_server_memory(job(), bfloat16(0.01)) == "1Gi"


@pytest.mark.parametrize(
    ("server", "memory", "free", "setting"),
    [
        ({}, 40 * MIB, GIB, "resources.limits.memory"),
        ({}, GIB, 30 * MIB, "checkpoint.size"),
        ({"spool": "Encrypted"}, GIB, 40 * MIB, "checkpoint.size"),
    ],
)
async def test_a_server_that_cannot_fit_does_not_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, server: dict[str, str], memory: int, free: int, setting: str
) -> None:
    container(tmp_path, monkeypatch, "0::/", {"memory.max": memory})
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=GIB, free=free))
    save_file({"w": np.zeros(3_000_000, np.float32)}, tmp_path / "model.safetensors", {"buffers": "[]"})
    large = job(server=server, model={"initial": {"from": "Checkpoint", "uri": str(tmp_path / "model.safetensors")}})
    with pytest.raises(advice.ServerTooSmall, match=rf"^spec.server.{setting}: .* raise it to 1Gi"):
        await starting_state(large, CheckpointStore(tmp_path / "state/checkpoints", "uid"), [])


async def test_a_download_into_the_spool_does_not_count_as_used_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Seven models fit: two checkpoints, the mapped model, three updates, and one to spare."""
    disk = SimpleNamespace(total=GIB, free=7 * 12_000_000)

    async def download(*_: object) -> LoadedModel:
        disk.free -= 30_000_000  # with the frozen weights
        return LoadedModel({"w": np.zeros(3_000_000, np.float32)}, [], {})

    monkeypatch.setattr(shutil, "disk_usage", lambda _: disk)
    monkeypatch.setattr("umbel.server.starting_state.initial_model", download)
    start = await starting_state(job(server={"spool": "Encrypted"}), CheckpointStore(tmp_path / "c", "uid"), [])
    assert len(start.model) == 12_000_000


def test_krums_distances_count() -> None:
    silos = [{"name": f"s{n}", "dataset": "d"} for n in range(1000)]
    allowed = {"allowIndividualRelease": True}
    median, krum = (
        job_needs(job(silos=silos, strategy=strategy, privacy=allowed), bfloat16(1e-6)).server_memory.peak
        for strategy in ({"name": "Median"}, {"name": "Krum", "parameters": {"faulty": 1}})
    )
    assert krum - median == 2 * np.empty((1000, 1000)).nbytes


async def test_a_silo_without_room_for_the_result_says_so_when_it_joins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=GIB, free=10 * MIB))
    server = FakeServer({"w": np.zeros(3_000_000, np.float32)})
    running = asyncio.create_task(TrainingMember(user_code(Adding(), tmp_path), server.connect, EAGER).run())
    (await server.sessions.get()).say(server.welcome())
    with pytest.raises(SiloTooSmall, match=r"^state\.size .* has 10Mi; raise it to 1Gi") as refused:
        await running
    assert refused.value.advised == {"volume": "1Gi"}


def test_a_dry_run_measures_a_local_checkpoint(tmp_path: Path) -> None:
    from_file = job(model={"initial": {"from": "Checkpoint", "uri": "model.safetensors"}})
    assert model_size(from_file, tmp_path) is None, "it may exist only in the job's image"
    save_file({"w": np.zeros(100, np.float32)}, tmp_path / "model.safetensors", {"buffers": "[]"})
    assert model_size(from_file, tmp_path) == ModelSize(Layout.build([("w", "float32", (100,), False)]))


def test_the_warning_about_a_silos_volume_counts_a_scripts_checkpoints() -> None:
    assert not advice.resource_warnings(job(), job_needs(job(), bfloat16(0.05)))
    scripted = job(app={"script": "train.py"})
    (line,) = advice.resource_warnings(scripted, job_needs(scripted, bfloat16(0.05)))
    assert line.startswith("state.size")
    assert "needs about 1.2Gi" in line, "a model of 100 MB, and four checkpoints of 300 MB"


def test_the_manuals_table_has_these_numbers() -> None:
    rows = []
    for billions in (0.25, 1, 3, 8):
        plain, spooled = (job_needs(job(server=s), bfloat16(billions)) for s in ({}, {"spool": "Encrypted"}))
        needs = (plain.server_memory, plain.server_volume, spooled.server_memory, spooled.server_volume, *plain.silo)
        seconds = math.ceil(spooled.transfers.seconds(10 * SLOW_LINK))
        rows.append(f"| {billions} billion | {' | '.join(need.advised for need in needs)} | {seconds} s |")
    table = "\n".join(rows)
    assert table in (ROOT / "docs/train/large-models.md").read_text("utf-8"), f"put these rows into the page:\n{table}"


@linux_only
@pytest.mark.process
@pytest.mark.parametrize(
    "case",
    [
        *("FedAdam", "BFloat16", "Int8", "Int4", "TopK", "masks", "spool", "ranks", "uploads"),
        *(pytest.param(case, marks=pytest.mark.frameworks) for case in ("script", "script-ranks")),
    ],
)
def test_whole_parties_need_what_was_estimated(case: str) -> None:
    command = [sys.executable, ROOT / "benchmarks/needs.py", "--only", case, "--megabytes", "60", "--json"]
    found = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    assert {"server memory", "silo memory", "silo volume"} <= found.keys()
    for name, (least, measured, required, peak) in found.items():
        assert least <= measured <= peak, name
        assert required <= (1.5 if "memory" in name else 2) * measured, name
