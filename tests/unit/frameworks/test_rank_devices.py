"""Ranks never share a GPU. The GPUs are mocked, because the tests' machines have none."""

from types import SimpleNamespace

import pytest
import torch
import torch.distributed as dist

from umbel.client.environment import gpus
from umbel.frameworks.torch.parallel import rank_group
from umbel.sdk.api import Unsupported
from umbel.sdk.context import Context

pytestmark = pytest.mark.frameworks


@pytest.fixture(params=["cuda", "xpu"])
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


def show(monkeypatch: pytest.MonkeyPatch, kind: str, count: int) -> None:
    vendor = getattr(torch, kind)
    monkeypatch.setattr(vendor, "is_available", lambda: count > 0)
    monkeypatch.setattr(vendor, "device_count", lambda: count)
    monkeypatch.setattr(vendor, "set_device", lambda device: None)
    monkeypatch.setattr(vendor, "get_device_properties", lambda device: SimpleNamespace(uuid="first"))


@pytest.mark.parametrize(("count", "refused"), [(0, False), (1, True), (2, False)])
def test_ranks_on_one_machine_are_compared_with_its_gpus(monkeypatch, kind, count, refused):
    show(monkeypatch, kind, count)
    assert gpus.too_few(2).startswith("2 ranks need one GPU each, but this machine has 1") == refused


@pytest.mark.parametrize("other", ["first", "cpu"])
def test_under_a_scheduler_the_ranks_compare_their_gpus(monkeypatch, kind, other):
    show(monkeypatch, kind, 1)
    (store := dist.HashStore()).set("umbel/gpu/1", "second")
    rank_group.check_devices(store, 0, 2, torch.device(kind, 0))
    store.set("umbel/gpu/1", other)
    with pytest.raises(Unsupported, match="2 ranks need one GPU each, but they have 1"):
        rank_group.check_devices(store, 0, 2, torch.device(kind, 0))


@pytest.mark.parametrize(("count", "number"), [(0, "1"), (1, "0"), (2, "1")])
def test_accelerate_is_told_a_device_that_the_rank_sees(monkeypatch, kind, count, number):
    show(monkeypatch, kind, count)
    monkeypatch.setattr(rank_group, "os", SimpleNamespace(environ={}))
    monkeypatch.setattr(dist, "is_initialized", lambda: True)
    monkeypatch.setattr(dist, "new_group", lambda backend: None)
    rank_group.RankGroup(Context(rank=1, world_size=2, local_rank=1))
    assert rank_group.os.environ["LOCAL_RANK"] == number


def test_each_rank_takes_its_gpu_and_the_vendors_backend(monkeypatch, kind):
    show(monkeypatch, kind, 2)
    (store := dist.HashStore()).set("umbel/gpu/0", "second")
    backends = []
    monkeypatch.setattr(rank_group, "os", SimpleNamespace(environ={}))
    monkeypatch.setattr(rank_group.RankGroup, "_open_store", lambda *_: store)
    monkeypatch.setattr(dist, "is_initialized", lambda: False)
    monkeypatch.setattr(dist, "init_process_group", lambda backend, **_: backends.append(backend))
    monkeypatch.setattr(dist, "new_group", lambda backend: None)
    assert rank_group.RankGroup(Context(rank=1, world_size=2, local_rank=1)).device == torch.device(kind, 1)
    assert backends == [f"cpu:gloo,{kind}:{dist.Backend.default_device_backend_map[kind]}"]
