"""When the silos of a local run share the imports of libraries. Almost empty packages stand in for those."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from umbel.common.processes import forks

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux forks")

BOTH = ["torch", "torch._dynamo"]
SET = "os.environ['SOME_SETTING'] = '4'"
WATCHED = """
import os, sys
import numpy
from umbel.client.environment import shared_imports
from umbel.common.processes import forks

forks.inherit()
with shared_imports.watched([]):
    {script}
import torch
"""


@pytest.mark.parametrize(
    ("script", "shared"),
    [
        ("import torch", BOTH),
        ("import csv, torch._dynamo", BOTH),
        ("import torch, safetensors", BOTH),
        ("pass", []),
        ("import importlib.util; importlib.util.find_spec('torch')", []),
        (f"{SET}; import torch", []),
        (f"import torch; {SET}", ["torch"]),
        (f"import torch; {SET}; import torch._dynamo", ["torch"]),
        ("import safetensors, torch", []),
        ("sys.path.insert(0, 'another'); import torch", []),
        ("sys.path.insert(0, 'lib'); import torch", []),
        ("sys.path.insert(0, 'lib'); import statistics; sys.path.pop(0); import torch", []),
        ("import torch; sys.path.insert(0, 'lib')", ["torch"]),
        ("sys.path.insert(0, sys.path[-1]); import torch", []),
        ("import torch; sys.path.insert(0, sys.path[-1])", ["torch"]),
        ("sys.path.insert(0, sys.path[0]); import torch", BOTH),
        ("os.putenv('OMP_NUM_THREADS', '2'); import torch", []),
        ("import ctypes; ctypes.CDLL(sys.modules['numpy._core._multiarray_umath'].__file__); import torch", []),
        ("import ctypes, torch", BOTH),
        (f"{SET}; del os.environ['SOME_SETTING']; import torch", []),
        ("import transformers.trainer", ["transformers", "transformers.trainer", "torch._dynamo"]),
        ("import transformers, torch", ["transformers", *BOTH]),
        ("import transformers, yaml, transformers.trainer", ["transformers"]),
        ("import torch, yaml, transformers.trainer", BOTH),
        (
            "import torch, transformers, yaml, transformers.trainer",
            ["torch", "transformers", "transformers.trainer", "torch._dynamo"],
        ),
        (f"import transformers; {SET}; import transformers.trainer", ["transformers"]),
    ],
)
def test_a_library_is_shared_only_if_an_earlier_import_changes_nothing(
    script: str, shared: list[str], tmp_path: Path
) -> None:
    for package in (tmp_path / "torch", tmp_path / "another" / "torch"):
        package.mkdir(parents=True)
        (package / "__init__.py").write_text("import os; os.environ['SET_BY_TORCH'] = '1'")
        (package / "_dynamo.py").touch()
    (tmp_path / "transformers").mkdir()  # like the real one, it loads a compiled package first, and torch on demand
    (tmp_path / "transformers/__init__.py").write_text("import safetensors")
    (tmp_path / "transformers/trainer.py").write_text("import torch")
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with ours:
        with theirs:
            subprocess.run(
                [sys.executable, "-c", WATCHED.format(script=script)],
                cwd=tmp_path,
                env={**os.environ, forks.VARIABLE: str(theirs.fileno())},
                pass_fds=[theirs.fileno()],
                check=True,
            )
        assert [name.decode() for name in iter(lambda: ours.recv(100), b"")] == shared
