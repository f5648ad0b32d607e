"""How much memory and disk a server needs to start, and to start again. NumPy reports its arrays to tracemalloc."""

import tracemalloc
from pathlib import Path

import numpy as np
import pytest
from reference.cases import Case

from umbel.aggregation.strategy import Aggregate
from umbel.job import parse, resolve
from umbel.server.job_server import _global_model
from umbel.server.starting_state import starting_state
from umbel.server.storage import tensors
from umbel.server.storage.checkpoint_store import CheckpointStore
from umbel.sizing.advice import ServerTooSmall
from umbel.tensors.layout import Layout

LAYOUT = Layout.of({"w": np.empty(2**22, "bfloat16")})


async def peak_of_a_start(folder: Path, *, spool: bool) -> int:
    """Starts a server's model, lets FedAdam create its moments, and writes a checkpoint."""
    tensors.write_model(folder / "initial", LAYOUT, LAYOUT.empty())
    manifest = Case("FedAdam", spool=spool).manifest()
    manifest["spec"]["model"] = {"initial": {"from": "Checkpoint", "uri": str(folder / "initial")}}
    job, store = resolve(parse(manifest)), CheckpointStore(folder / "checkpoints", "uid")
    tracemalloc.start()
    try:
        start = await starting_state(job, store, [])
        model = _global_model(job, start)
        model.strategy.begin_step(Aggregate(1.0, 1, {}), model.query.size)
        store.save(1, model.model, LAYOUT, model.arrays(), {})
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


async def test_a_restart_needs_no_more_memory_than_the_first_start(tmp_path: Path) -> None:
    first, second = [await peak_of_a_start(tmp_path, spool=False) for _ in range(2)]
    assert 11 * LAYOUT.nbytes < second < 1.01 * first


async def test_with_the_spool_neither_holds_the_model(tmp_path: Path) -> None:
    for _ in range(2):
        assert await peak_of_a_start(tmp_path, spool=True) < LAYOUT.nbytes * 0.75


async def test_a_volume_without_room_for_the_spool_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each checkpoint has 11 times the model's size, so three of them would fit."""
    monkeypatch.setattr("umbel.server.starting_state.disk_space", lambda folder: 35 * LAYOUT.nbytes)
    with pytest.raises(ServerTooSmall, match=r"spec\.server\.checkpoint\.size"):
        await peak_of_a_start(tmp_path, spool=True)
    assert list((tmp_path / "checkpoints").iterdir()) == []
