"""`ctx.device`: the right GPU for each rank, without importing torch. A mock stands for NVIDIA's driver."""

import subprocess
import sys
from types import SimpleNamespace
from typing import Any

import pytest

from umbel.sdk.context import Context
from umbel.sdk.device import count_nvidia_gpus, device


@pytest.mark.parametrize(
    ("gpus", "visible", "ranks"),
    [
        (0, None, ["cpu", "cpu"]),
        (2, None, ["cuda:0", "cuda:1"]),
        (2, "0,1", ["cuda:0", "cuda:1"]),
        (2, "1", ["cuda:0", "cuda:0"]),
        (2, "GPU-8932f937-d72c-4106-c12f-20bd9faed9f6", ["cuda:0", "cuda:0"]),
        (2, "1,-1,0", ["cuda:0", "cuda:0"]),
        (2, "", ["cpu", "cpu"]),
        (2, "NoDevFiles", ["cpu", "cpu"]),
    ],
)
def test_each_rank_has_its_own_device(
    monkeypatch: pytest.MonkeyPatch, gpus: int, visible: str | None, ranks: list[str]
) -> None:
    monkeypatch.delitem(sys.modules, "torch", raising=False)

    def count(into: Any) -> int:
        into.contents.value = gpus
        return 0

    nvml = SimpleNamespace(nvmlInit_v2=lambda: 0, nvmlDeviceGetCount_v2=count, nvmlShutdown=lambda: 0)
    monkeypatch.setattr("ctypes.CDLL", lambda name: nvml)
    monkeypatch.setattr("umbel.sdk.device.count_nvidia_gpus", count_nvidia_gpus.__wrapped__)
    surroundings = {} if visible is None else {"CUDA_VISIBLE_DEVICES": visible}
    assert [device(rank, surroundings) for rank in (0, 1)] == ranks


def test_torch_is_not_imported() -> None:
    code = "import sys; from umbel.sdk.context import Context; print(Context().device, 'torch' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.split()[1] == "False"


@pytest.mark.frameworks
def test_if_torch_is_imported_it_decides() -> None:
    import torch

    expected = "cuda:0" if torch.cuda.is_available() else "cpu"
    assert Context().device == expected


def test_a_gpu_that_torch_counts_but_cannot_use_is_none(monkeypatch: pytest.MonkeyPatch) -> None:
    """torch is mocked, with its answers for a driver that is too old: the tests' machines have no GPU."""
    cuda = SimpleNamespace(device_count=lambda: 1, is_available=lambda: False)
    monkeypatch.setitem(sys.modules, "torch", SimpleNamespace(cuda=cuda, xpu=cuda))
    assert device(0) == "cpu"
