"""The verdicts on what a probe has seen. The reports are made up; tests/agent has those of real engines."""

from pathlib import Path
from typing import Any

import pytest

from umbel_operator.agent.confinement import probe
from umbel_operator.agent.confinement.additions import Outside, find_added_mounts, find_shared_namespaces
from umbel_operator.agent.confinement.findings import ADDED, Promises, judge
from umbel_operator.agent.confinement.probe_report import ProbeReport

GIB = 1 << 30
PROMISES = Promises(
    engine="podman",
    image="i",
    dataset="ward",
    paths=probe.Paths(["/data"], []),
    has_network=False,
    cpus=2,
    memory=GIB,
    gpus=0,
)
CONFINED = ProbeReport(
    uid=1000,
    outer_root=0,
    capabilities=0,
    can_gain_privileges=False,
    mounts=[],
    mount_table=[],
    writable_data=[],
    agent_folders=[],
    unusable=[],
    variables=[],
    interfaces=["lo"],
    memory=GIB,
    cpus=2,
    gpus=[],
    gpu_choice={},
)


def seen(**changes: Any) -> ProbeReport:
    return CONFINED.model_copy(update=changes)


def mount(path: str, device: str, origin: str, filesystem: str) -> probe.MountEntry:
    return probe.MountEntry(Path(path), device, Path(origin), filesystem, is_writable=True)


@pytest.mark.parametrize(
    ("changes", "verdicts"),
    [
        ({}, {}),
        ({"writable_data": ["/data"]}, {"dataset": "REFUSED"}),
        ({"ways_to_data": ["/mnt"]}, {"dataset": "warning"}),
        ({"agent_folders": ["/mnt/box"]}, {"secrets": "REFUSED"}),
        ({"digests": {"MYSQL_PWD": probe.digest_value("made-up")}}, {"secrets": "warning"}),
        ({"digests": {"USE_TOKEN": probe.digest_value("1"), "LANG": probe.digest_value("C")}}, {}),
        ({"missing_data": ["/data/share"]}, {"shares": "REFUSED"}),
        ({"unusable": ["/data"]}, {"access": "FAULT"}),
        ({"uid": 0}, {"user": "warning"}),
        ({"uid": 0, "outer_root": 1000}, {}),
        ({"capabilities": 1}, {"capabilities": "warning"}),
        ({"capabilities": 0x200000}, {"capabilities": "warning", "dataset": "warning"}),  # CAP_SYS_ADMIN
        ({"can_gain_privileges": True}, {"capabilities": "warning"}),
        ({"memory": 1.1 * GIB}, {"memory": "warning"}),
        ({"cpus": 3}, {"CPUs": "warning"}),
        ({"cpus": 1}, {}),
        ({"gpus": ["/dev/nvidia0"]}, {"GPUs": "warning"}),
    ],
)
def test_each_gap_in_the_confinement_has_its_verdict(changes: dict[str, Any], verdicts: dict[str, str]) -> None:
    findings = judge(seen(**changes), PROMISES, leaked_variables=[])
    assert {it.topic: it.verdict for it in findings if it.verdict not in ("good", "listed")} == verdicts


@pytest.mark.parametrize(
    ("entry", "added"),
    [
        (mount("/", "0:50", "/", "overlay"), ""),
        (mount("/data", "8:1", "/srv/ward", "ext4"), ""),
        (mount("/proc/kcore", "0:5", "/null", "devtmpfs"), ""),
        (mount("/tmp", "0:60", "/", "tmpfs"), ""),
        (mount("/etc/hosts", "8:1", "/containers/1/hosts", "ext4"), ""),
        (mount("/etc/hosts", "8:1", "/etc/shadow", "ext4"), "/etc/shadow at /etc/hosts (writable)"),
        (mount("/mnt/hosts", "8:1", "/etc/hosts", "ext4"), "/etc/hosts at /mnt/hosts (writable)"),
        (mount("/dev/shm", "0:20", "/", "tmpfs"), "/dev/shm at /dev/shm (writable)"),
    ],
)
def test_a_mount_is_listed_if_it_shows_the_machines_files_unasked(entry: probe.MountEntry, added: str) -> None:
    machine = [
        mount("/", "8:1", "/", "ext4"),
        mount("/dev", "0:5", "/", "devtmpfs"),
        mount("/dev/shm", "0:20", "/", "tmpfs"),
    ]
    assert "".join(find_added_mounts(seen(mount_table=[entry]), ["/data"], Outside(machine))) == added


@pytest.mark.parametrize(
    ("changes", "shared"),
    [
        ({"namespaces": {"net": "net:[2]"}, "other_processes": 1}, []),
        ({"namespaces": {"net": "net:[1]"}}, ["the machine's network (net)"]),
        ({"namespaces": {"pid": "pid:[4026531836]"}, "other_processes": 90}, ["the machine's process list (pid)"]),
        ({"other_processes": 2}, ["a list of 2 other processes, possibly another container's (pid)"]),
    ],
)
def test_a_namespace_that_is_not_the_containers_own_is_listed(changes: dict[str, Any], shared: list[str]) -> None:
    assert list(find_shared_namespaces(seen(**changes), Outside(namespaces=["net:[1]"]))) == shared


@pytest.mark.parametrize(("value", "verdict"), [("void", "good"), ("all", "listed")])
def test_the_variable_for_gpus_is_an_addition_unless_it_hides_them(value: str, verdict: str) -> None:
    report = seen(digests={"NVIDIA_VISIBLE_DEVICES": probe.digest_value(value)})
    findings = judge(report, PROMISES, leaked_variables=[], outside=Outside(image_variables={}))
    assert [finding.verdict for finding in findings if finding.topic == ADDED] == [verdict]


def test_the_table_names_all_that_a_job_could_see() -> None:
    report = seen(
        mounts=[("/data", "ext4", False), ("/mnt", "ext4", True)],
        mount_table=[mount("/", "0:50", "/", "overlay"), mount("/mnt", "8:1", "/srv/other-ward", "ext4")],
        gpus=["/dev/nvidia0", "/dev/nvidia1"],
        gpu_choice={"CUDA_VISIBLE_DEVICES": "0"},
    )
    findings = judge(report, PROMISES, leaked_variables=[], outside=Outside([mount("/", "8:1", "/", "ext4")]))
    rows = {finding.topic: finding.text for finding in findings}
    assert (rows["read-only"], rows["writable"]) == ("/data", "/mnt")
    assert "/srv/other-ward at /mnt (writable)" in rows[ADDED]
    assert "CUDA_VISIBLE_DEVICES=0 chooses among them, which the job's code could change" in rows["GPUs"]
