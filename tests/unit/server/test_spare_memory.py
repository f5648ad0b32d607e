"""A server receives as many updates at a time as its memory limit leaves room for, and the dry run says so."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from unit.core.sized_jobs import SLOW_LINK, container, job

from umbel.fused.compiler import Kernel
from umbel.job import FederatedJob
from umbel.runner.planning import transfer_time
from umbel.runner.planning.estimate import ModelSize, estimate
from umbel.server import speedups
from umbel.server.uploads.upload_memory import UploadMemory, UploadPriority
from umbel.sizing.job import job_needs
from umbel.sizing.need import GIB, MIB
from umbel.sizing.spare_memory import SpareMemory
from umbel.tensors import codecs
from umbel.tensors.layout import Layout
from umbel.wire.grpc.listener import options
from umbel.wire.transport import Limits

MODEL = Layout.build([("w", "float32", (25_000_000,), False)])  # 100 MB
BILLION = Layout.build([("w", "bfloat16", (10**9,), False)])
INT4 = {"updates": "Int4", "model": "Int4"}
USUAL_WINDOW = 4 * MIB  # for eight silos


def eight_silos(limit: str = "", **spec: Any) -> FederatedJob:
    if limit:
        spec["server"] = {"resources": {"limits": {"memory": limit}}, **spec.get("server", {})}
    return job(silos=[{"name": name, "dataset": "d"} for name in "abcdefgh"], **spec)


@pytest.fixture
def start_server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Files stand in for the kernel's view of a container on a machine with 64 GiB. Nothing is compiled."""
    monkeypatch.setattr(speedups, "compile_in_background", lambda kernels: None)

    def start(job: FederatedJob, limit: int | str, *, beside_silos: bool = False) -> SpareMemory:
        container(tmp_path, monkeypatch, "0::/", {"memory.max": limit})
        return speedups.use_spare_memory(job, MODEL, beside_silos=beside_silos)

    return start


async def count_uploads_at_once(spare: SpareMemory, length: int = MODEL.nbytes) -> int:
    """The buffers are never written to, so they take no memory."""
    memory = UploadMemory(MODEL, 8, spare.upload_bytes)
    uploads = [asyncio.create_task(memory.acquire(silo, length, UploadPriority.NEW)) for silo in "abcdefgh"]
    await asyncio.sleep(0)
    count = 8 - len(memory.waiting())
    for upload in uploads:
        upload.cancel()
    return count


@pytest.mark.parametrize(("limit", "at_once"), [(900 * MIB, 2), (GIB, 2), (1536 * MIB, 6), (2 * GIB, 8), (4 * GIB, 8)])
async def test_the_limit_decides_and_the_dry_run_agrees(start_server: Any, limit: int, at_once: int) -> None:
    needs = job_needs(eight_silos(str(limit)), MODEL)
    assert await count_uploads_at_once(start_server(eight_silos(), limit)) == at_once == needs.transfers.at_once
    assert needs.server_memory.peak <= limit
    assert needs.server_memory.peak - needs.server_memory.required >= (at_once - 2) * MODEL.nbytes


async def test_encoded_updates_wait_in_small_buffers(start_server: Any) -> None:
    spare = start_server(eight_silos(compression=INT4), 4 * GIB)
    assert await count_uploads_at_once(spare, codecs.encoded_length("int4", MODEL)) == 8
    assert spare.upload_bytes < 3.1 * MODEL.nbytes


def test_the_window_gets_what_the_buffers_leave(start_server: Any) -> None:
    windows = [start_server(eight_silos(), limit * MIB).window for limit in (1536, 1780, 4096)]
    assert USUAL_WINDOW == windows[0] < windows[1] < windows[2] == 16 * MIB
    assert ("grpc.http2.lookahead_bytes", windows[2]) in options(Limits(8, "", 60, window=windows[2]))


@pytest.mark.parametrize(
    ("spec", "limit", "beside_silos"),
    [
        ({}, "max", False),
        ({}, 4 * GIB, True),
        ({"limit": "128Gi"}, "max", False),  # more than the machine has
        ({"server": {"uploadMemory": "300M"}}, 4 * GIB, False),
        ({"strategy": {"name": "mine:Strategy"}}, 4 * GIB, False),  # its memory is unknown
    ],
)
def test_otherwise_nothing_grows(start_server: Any, spec: dict[str, Any], limit: Any, beside_silos: bool) -> None:
    spare = start_server(eight_silos(**spec), limit, beside_silos=beside_silos)
    assert (spare.upload_bytes, spare.window) == (None, USUAL_WINDOW)


async def test_outside_a_container_a_stated_limit_counts(start_server: Any) -> None:
    assert await count_uploads_at_once(start_server(eight_silos("4Gi"), "max")) == 8


def test_numba_needs_room_and_is_no_reason_for_a_warning(start_server: Any) -> None:
    int4 = eight_silos(compression=INT4)
    memory = job_needs(int4, MODEL).server_memory
    assert not memory.shortfall("memory", memory.required)
    assert not start_server(int4, memory.required).kernels
    assert Kernel("decode", "float32") in start_server(int4, 2 * GIB).kernels
    assert Kernel("decode", "float32") in start_server(int4, "max").kernels
    assert not start_server(eight_silos(), "max").kernels, "a plain sum of this size would not repay it"


def test_numba_takes_no_memory_that_a_users_strategy_may_need(start_server: Any) -> None:
    assert not start_server(eight_silos(compression=INT4, strategy={"name": "mine:Strategy"}), 2 * GIB).kernels


def test_uploads_leave_room_for_a_trackers_library(start_server: Any) -> None:
    """A hundred silos could fill any limit with their updates."""
    silos = [{"name": f"silo-{number}", "dataset": "d"} for number in range(100)]
    plain, tracked = (
        start_server(job(silos=silos, **spec), 4 * GIB) for spec in ({}, {"tracking": {"mlflow": "http://localhost"}})
    )
    assert plain.transfer_bytes - tracked.transfer_bytes == 256 * MIB


def dry_run(job: FederatedJob, layout: Layout, link: float = SLOW_LINK) -> str:
    return "\n".join(estimate(job, ModelSize(layout), link))


def test_the_dry_run_names_the_limit_with_which_all_links_are_used() -> None:
    tight = dry_run(eight_silos("1Gi"), MODEL)
    assert "receives 2 updates at a time: 32 s for all\n    spec.server.resources.limits.memory: 2Gi allows" in tight
    assert "the links, at 100 Mbit/s: 40 s, the largest share" in tight
    assert "the links, at 100 Mbit/s: 16 s, the largest share" in dry_run(eight_silos("2Gi"), MODEL)


def test_the_dry_run_counts_the_checkpoint_and_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    diloco = job(compression=INT4, strategy={"name": "DiLoCo"})
    monkeypatch.setattr(transfer_time, "is_installed", lambda: True)
    fast = dry_run(diloco, BILLION, 10 * SLOW_LINK)
    assert "the server's disk, for 14 GB: 70 s, the largest share" in fast, "weights, masters and momentum: 2 + 4 + 8"
    assert "a silo's disk, for what it has not written of 2 GB during its upload: 5.75 s" in fast
    assert "umbel[fast]" not in fast
    monkeypatch.setattr(transfer_time, "is_installed", lambda: False)
    assert "umbel[fast]" in dry_run(diloco, BILLION)
    assert "umbel[fast]" not in dry_run(job(), MODEL)
