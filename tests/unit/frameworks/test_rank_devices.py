"""Ranks never share a GPU. CUDA is mocked, because the tests' machines have none."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import torch
import torch.distributed as dist

from umbel.client.environment import gpus
from umbel.frameworks.torch.parallel import group
from umbel.sdk.api import Unsupported
from umbel.sdk.context import Context

pytestmark = pytest.mark.frameworks


def show(monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    monkeypatch.setattr(torch.cuda, "is_available", lambda: count > 0)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: count)
    monkeypatch.setattr(torch.cuda, "set_device", lambda device: None)
    monkeypatch.setattr(torch.cuda, "get_device_properties", lambda device: SimpleNamespace(uuid="first"))


@pytest.mark.parametrize(("count", "refused"), [(0, False), (1, True), (2, False)])
def test_ranks_on_one_machine_are_compared_with_its_gpus(monkeypatch, count, refused):
    show(monkeypatch, count)
    assert gpus.too_few(2).startswith("2 ranks need one GPU each, but this machine shows 1") == refused


@pytest.mark.parametrize("other", ["first", "cpu"])
def test_under_a_scheduler_the_ranks_compare_their_gpus(monkeypatch, other):
    show(monkeypatch, 1)
    (store := dist.HashStore()).set("umbel/gpu/1", "second")
    group.check_devices(store, 0, 2, torch.device("cuda:0"))
    store.set("umbel/gpu/1", other)
    with pytest.raises(Unsupported, match="2 ranks need one GPU each, but they have 1"):
        group.check_devices(store, 0, 2, torch.device("cuda:0"))


@pytest.mark.parametrize(("count", "number"), [(0, "1"), (1, "0"), (2, "1")])
def test_accelerate_is_told_a_device_that_the_rank_sees(monkeypatch, count, number):
    show(monkeypatch, count)
    monkeypatch.setattr(group, "os", SimpleNamespace(environ={}))
    monkeypatch.setattr(dist, "is_initialized", lambda: True)
    monkeypatch.setattr(dist, "new_group", lambda backend: None)
    group.RankGroup(Context(rank=1, world_size=2, local_rank=1))
    assert group.os.environ["LOCAL_RANK"] == number
