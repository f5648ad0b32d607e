"""Jobs whose needs of memory the tests estimate."""

from pathlib import Path
from typing import Any

import pytest

from umbel.job import FederatedJob, resolve
from umbel.sizing import machine

SLOW_LINK = 100e6 / 8


def job(**spec: Any) -> FederatedJob:
    spec = {"app": {"client": "a:b"}, "silos": [{"name": name, "dataset": "d"} for name in "abc"], **spec}
    whole = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "x"}, "spec": spec}
    return resolve(FederatedJob.model_validate(whole))


def container(folder: Path, monkeypatch: pytest.MonkeyPatch, cgroup: str, limits: dict[str, object]) -> None:
    files = {"meminfo": "MemTotal: 67108864 kB\nSwapTotal: 0 kB\n", "self/cgroup": cgroup, **limits}
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(f"{content}\n")
    monkeypatch.setattr(machine, "PROC", folder)
    monkeypatch.setattr(machine, "CGROUPS", folder)
