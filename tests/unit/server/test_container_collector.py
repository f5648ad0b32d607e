"""A container's use and limits, from files as the kernel writes them for both versions of control groups."""

from pathlib import Path

import pytest

from umbel.server.telemetry.container_collector import ContainerCollector
from umbel.sizing import machine

VERSION_2 = {
    "self/cgroup": "0::/",
    "memory.max": "4096",
    "memory.current": "3000",
    "memory.stat": "anon 2000\ninactive_file 500",
    "cpu.max": "50000 100000",
    "cpu.stat": "usage_usec 1500000\nnr_periods 3",
}
VERSION_1 = {
    "self/cgroup": "4:memory:/\n3:cpuacct:/\n2:cpu:/",
    "memory/memory.limit_in_bytes": "4096",
    "memory/memory.usage_in_bytes": "3000",
    "memory/memory.stat": "inactive_file 1\ntotal_inactive_file 500",
    "cpu/cpu.cfs_quota_us": "50000",
    "cpu/cpu.cfs_period_us": "100000",
    "cpu/cpu.stat": "nr_periods 3",
    "cpuacct/cpuacct.usage": "1500000000",  # where the two controllers are mounted together, both names are links
}


def collect(files: dict[str, str], folder: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, float]:
    for name, text in {"meminfo": "MemTotal: 16 kB", **files}.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(f"{text}\n")
    monkeypatch.setattr(machine, "PROC", folder)
    monkeypatch.setattr(machine, "CGROUPS", folder)
    return {sample.name: sample.value for metric in ContainerCollector().collect() for sample in metric.samples}


@pytest.mark.parametrize("files", [VERSION_1, VERSION_2])
def test_use_and_limits_are_the_containers(files: dict, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert collect(files, tmp_path, monkeypatch) == {
        "process_memory_limit_bytes": 4096,
        "process_container_memory_bytes": 2500,
        "process_cpu_limit_cores": 0.5,
        "process_container_cpu_seconds_total": 1.5,
    }


def test_without_limits_other_programs_are_not_counted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    samples = collect(VERSION_2 | {"memory.max": "max", "cpu.max": "max 100000"}, tmp_path, monkeypatch)
    assert samples.keys() == {"process_memory_limit_bytes", "process_cpu_limit_cores"}
    assert samples["process_memory_limit_bytes"] == 16 * 1024
