"""Builds the device of backend.cpp and makes it known to torch, for the checks and for a benchmark."""

import subprocess
from pathlib import Path
from types import ModuleType

import torch

HERE, TORCH = Path(__file__).parent, Path(torch.__file__).parent
DEVICE = "second:0"


def install(library: str) -> None:
    torch.ops.load_library(library)
    torch.utils.rename_privateuse1_backend("second")
    backend = ModuleType("second")
    vars(backend).update(
        is_available=lambda: True,
        is_initialized=lambda: True,
        device_count=lambda: 1,
        current_device=lambda: 0,
        _is_in_bad_fork=lambda: False,
        manual_seed_all=lambda seed: None,
        get_amp_supported_dtype=lambda: [torch.float16, torch.bfloat16],
    )
    torch._register_device_module("second", backend)
    torch.accelerator.empty_cache = lambda: None  # the stand-in has no cache, and accelerate asks to empty it


def compiled(folder: Path) -> Path:
    library = folder / "backend.so"
    abi = f"-D_GLIBCXX_USE_CXX11_ABI={int(torch.compiled_with_cxx11_abi())}"
    options = ["-std=c++20", "-shared", "-fPIC", abi, f"-I{TORCH}/include", f"-L{TORCH}/lib"]
    subprocess.run(["c++", *options, HERE / "backend.cpp", "-lc10", "-ltorch_cpu", "-o", library], check=True)
    return library
