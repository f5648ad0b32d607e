"""The probe and the runner without an engine. tests/agent/test_confinement.py has the real ones.

No GPU was at hand: `nvidia-smi` and the CDI files are stand-ins, and so is every engine here.
"""

import datetime
import json
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml
from process.harness import wait_for
from unit.operator.agent.silo import NOW, client, pod, site_file

from umbel.cli.main import run
from umbel.errors import CliError
from umbel_operator.agent.approval_page.parts import JobSummary
from umbel_operator.agent.approval_page.sections import JobAtSilo, sections
from umbel_operator.agent.backends.container import engine, gpus, runner
from umbel_operator.agent.backends.container.command_line import NVIDIA, Abilities, gpu_variables
from umbel_operator.agent.backends.container.spec import AWAITED_GPUS, SPEC, ContainerSpec
from umbel_operator.agent.backends.kubernetes import manifests
from umbel_operator.agent.backends.kubernetes.diagnosis import diagnose
from umbel_operator.agent.confinement import probe
from umbel_operator.agent.confinement.findings import Promises, find_leaked_variables, judge
from umbel_operator.agent.confinement.in_pod import with_probe
from umbel_operator.agent.confinement.probe_report import ProbeReport, probe_command
from umbel_operator.agent.confinement.probe_result import SLURM_REPORT, ProbeResult, collect_from_slurm
from umbel_operator.agent.maintenance.confinement import latest_result
from umbel_operator.agent.maintenance.workloads import MachineWorkloads
from umbel_operator.agent.storage.in_folder import FolderStorage
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.agent.values.federatedclient import ServerAddress
from umbel_operator.agent.values.request import request_of

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="containers require Linux")

INFO = {"host": {"security": {"rootless": False}, "cgroupControllers": []}}
CALL = """
import os, re, signal, socket, sys
os.chdir(re.search(r"source=(\\S+)/container.sock", " ".join(sys.argv))[1])
runner = socket.socket(socket.AF_UNIX)
runner.connect("container.sock")
socket.send_fds(runner, [b"L"], [socket.socket().detach()])
"""


def write_engine(folder: Path, on_run: str) -> str:
    """``on_run``: Python that stands in for the container."""
    (folder / "run.py").write_text(on_run)
    cases = f"info) echo '{json.dumps(INFO)}';; run) exec {sys.executable} -S {folder}/run.py \"$@\";;"
    (folder / "podman").write_text(f'#!/bin/sh\ncase $1 in {cases} ps) [ "$2" = --all ] || echo running;; esac\n')
    (folder / "podman").chmod(0o755)
    return str(folder / "podman")


@pytest.fixture(autouse=True)
def _own_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(gpus, "CDI_FOLDERS", [tmp_path / "cdi"])
    monkeypatch.setattr(gpus, "DRM", tmp_path / "drm")


def check(folder: Path, on_run: str, *options: str, **site: Any) -> int:
    site = {"silo": "a", "process": {"container": {"program": write_engine(folder, on_run)}}} | site
    (folder / "site.yaml").write_text(yaml.safe_dump(site))
    return run(["agent", "check", f"--site={folder}/site.yaml", *options])


@pytest.mark.parametrize(
    ("on_run", "message"),
    [
        ("print('good')", "has not started the container"),
        ("import signal; signal.pause()", "the probe in the container does not answer"),
        (CALL + "signal.pause()", "the probe in the container does not answer"),
        (CALL + "runner.send(b'{\"uid\": \\xff\\n')", "gives no report that can be read"),
        (CALL + "runner.send(b'{}\\n')", "gives no report that can be read"),
        ("raise SystemExit('potentially insufficient UIDs or GIDs available in user namespace')", "/etc/subuid"),
        ("raise SystemExit('exec /usr/bin/python3: operation not permitted')", "Docker from the snap"),
        ("raise SystemExit('Error: stat nvidia.com/gpu=0: no such file or directory')", "on Ubuntu 22.04, use Docker"),
    ],
    ids=["silent", "never calls", "hangs", "nonsense", "empty", "subuid", "snap", "podman 3"],
)
def test_a_container_that_fails_gets_one_message_and_is_never_good(
    on_run: str, message: str, tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    if "pause()" in on_run:
        monkeypatch.setattr(runner, "PROBE_SECONDS", 0.2)
        monkeypatch.setattr(runner, "SLOW_SECONDS", 0.2)
    assert check(tmp_path, on_run, "--image=any") == 1
    output = "".join(capfd.readouterr())
    assert (output.count(message), "good" in output) == (1, False)
    assert not list((tmp_path / "umbel/a/confinement").iterdir())


def test_without_an_image_nothing_is_called_good(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert check(tmp_path, "") == 0
    assert "process.container.program: confinement was not tested" in capsys.readouterr().out


def test_check_refuses_a_file_that_the_agent_would(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert check(tmp_path, "", datasets={"ward": {"volumeClaim": "ward"}}) == 2
    assert "datasets.ward.volumeClaim" in capsys.readouterr().err


def report_with(**seen: Any) -> ProbeReport:
    confined = {"uid": 1000, "capabilities": 0, "can_gain_privileges": False, "interfaces": ["lo"], "gpus": []}
    return ProbeReport(**probe.inspect_container(probe.Paths([], [])) | confined | seen)


def verdict_on(topic: str, report: ProbeReport, leaked: list[str] | None = None) -> str:
    promises = Promises(engine="podman", image="i", dataset="ward", paths=probe.Paths([], []), has_network=False)
    return next(finding.verdict for finding in judge(report, promises, leaked) if finding.topic == topic)


def test_a_privileged_job_is_not_promised_a_read_only_dataset() -> None:
    promises = Promises(engine="podman", image="i", dataset="ward", paths=probe.Paths(["/data"], []), has_network=False)
    findings = judge(report_with(capabilities=0x1FFFFFFFFFF), promises)  # as podman's --privileged gives
    table = ProbeResult(time=datetime.datetime.now(datetime.UTC), promises=promises, findings=findings).table()
    assert "jobs run with warnings; see dataset, capabilities" in table
    assert "41 of root's capabilities" in table


def test_a_password_in_a_leaked_url_is_refused_whatever_its_variable_is_called() -> None:
    variables = {"DATABASE_URL": "postgresql://nurse:made-up@db/ward", "MIRROR_URL": "https://mirror.example.org/a"}
    report = report_with(digests={name: probe.digest_value(value) for name, value in variables.items()})
    leaked = find_leaked_variables(report, variables, ())
    assert leaked == ["DATABASE_URL"]
    assert verdict_on("secrets", report, leaked) == "REFUSED"


@pytest.mark.parametrize(("interfaces", "verdict"), [(["lo"], "good"), (["eth0", "lo"], "REFUSED")])
def test_a_network_that_the_job_was_not_to_have_is_refused(interfaces: list[str], verdict: str) -> None:
    assert verdict_on("network", report_with(interfaces=interfaces)) == verdict


def test_a_switch_that_the_image_sets_too_is_no_secret() -> None:
    variables = {"HF_HUB_DISABLE_IMPLICIT_TOKEN": "1", "HF_TOKEN": "made-up"}
    report = report_with(digests={name: probe.digest_value(value) for name, value in variables.items()})
    assert find_leaked_variables(report, variables, ()) == ["HF_TOKEN"]


@pytest.mark.parametrize(
    ("options", "dataset", "is_shown"),
    [
        ([], {}, True),
        (["--network=host"], {}, False),
        ([], {"path": "/srv/other"}, False),
        ([], {"volumes": [{"mountPath": "/cache", "path": "/srv/cache", "readOnly": False}]}, False),
    ],
)
def test_a_result_stands_only_for_the_site_file_that_was_probed(
    options: list[str], dataset: dict[str, Any], is_shown: bool, tmp_path: Path
) -> None:
    promises = Promises(engine="podman", image="i", dataset="ward", paths=probe.Paths([], []), has_network=False)
    promises = promises.model_copy(update={"site_command": ("podman",), "site_files": ("/srv/ward",)})
    ProbeResult(time=datetime.datetime.now(datetime.UTC), promises=promises, findings=[]).keep(tmp_path / "trials/a")
    site = site_file(datasets={"ward": {"path": "/srv/ward"} | dataset}, process={"container": {"options": options}})
    assert (latest_result(site, tmp_path, "ward") is not None) == is_shown


async def test_a_job_keeps_each_of_its_tables_whatever_is_probed_later(tmp_path: Path) -> None:
    promises = Promises(engine="podman", image="i", dataset="named", paths=probe.Paths([], []), has_network=False)
    own = f"clients/{Owner.of(client()).folder}"
    starts = [(own, "/srv/staff"), (own, "/srv/staff"), (own, "/srv/ward"), ("confinement/check", "/srv/empty")]
    for day, (folder, path) in enumerate([*starts, ("clients/another", "/srv/other")], 1):
        seen = promises.model_copy(update={"site_files": (path,)})
        time = datetime.datetime(2026, 3, day, tzinfo=datetime.UTC)
        ProbeResult(time=time, promises=seen, findings=[]).keep(tmp_path / folder)
    workloads = MachineWorkloads(FolderStorage(tmp_path), site_file())
    shown = await workloads.latest_confinement(request_of(client()), exists=True)
    assert re.findall(r"2026-\S+|/srv/\w+", shown) == ["2026-03-01", "/srv/staff", "2026-03-03", "/srv/ward"]

    for number in range(30):
        ProbeResult(time=time, promises=promises.model_copy(update={"cpus": number}), findings=[]).keep(tmp_path / own)
    shown = await workloads.latest_confinement(request_of(client()), exists=True)
    assert (shown.count("A container with"), "/srv/staff" in shown, "only the first 20" in shown) == (20, True, True)


def test_the_data_owner_is_told_of_a_writable_volume() -> None:
    volumes = [{"mountPath": "/cache", "path": "/srv/cache", "readOnly": False}, {"mountPath": "/a", "path": "/srv/a"}]
    site = site_file(datasets={"named": {"path": "/srv/ward", "volumes": volumes}}, process={"container": {}})
    page = JobSummary("", "", [], sections(JobAtSilo(request_of(client()), None, site, ""))).text()
    assert "/cache (/srv/cache)" in page.partition("Writable")[2]
    assert "/srv/a" not in page


def test_the_tightest_limit_above_a_cgroup_counts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The files stand in for cgroups v2 under Slurm, which limits the job and not its task."""
    (tmp_path / "job/task").mkdir(parents=True)
    limits = {"memory.max": "1048576", "cpu.max": "50000 100000", "task/memory.max": "max", "task/cpu.max": "max 1000"}
    for name, text in {**limits, "own": "0::/slurm/job/task"}.items():
        (tmp_path / "job" / name).write_text(text + "\n")
    monkeypatch.setattr(probe, "OWN_CGROUPS", tmp_path / "job/own")
    mount = probe.MountEntry(tmp_path, "0:1", Path("/slurm"), "cgroup2", False)
    assert probe.read_limits([mount]) == {"memory": 1 << 20, "cpus": 0.5}


# ---- Slurm and pods. Every Linux has /dev/shm as a writable mount, which here stands in for a dataset.


@pytest.mark.parametrize(("data", "code", "output"), [([], 0, "started\n"), (["/dev/shm"], 2, "")])
def test_in_a_batch_job_the_probe_itself_decides(data: list[str], code: int, output: str, tmp_path: Path) -> None:
    folder = tmp_path / "clients/job"
    (folder / "state").mkdir(parents=True)
    promises = Promises(engine="Slurm", image="i", dataset="ward", paths=probe.Paths(data, []), has_network=True)
    command = probe_command("slurm", promises.paths, str(folder / SLURM_REPORT), promises.model_dump_json())
    done = subprocess.run(
        [sys.executable, *command[1:], "/bin/echo", "started"], capture_output=True, text=True, env={"NAME": "a value"}
    )
    assert (done.returncode, done.stdout) == (code, output)
    assert "a value" not in (folder / SLURM_REPORT).read_text()
    assert any("could change the dataset at /dev/shm" in line for line in collect_from_slurm(folder)) == bool(data)
    result = ProbeResult.latest(tmp_path, "ward")
    assert result is not None
    assert "NAME" in result.table()
    os.mkfifo(folder / SLURM_REPORT)
    assert "cannot parse" in collect_from_slurm(folder)[0]


def test_a_pod_is_probed_with_the_clients_own_mounts(tmp_path: Path) -> None:
    plain = manifests.deployment(client(dataset="chest-ct"), site_file(), "here", ServerAddress("", ""), 1)
    probed = with_probe(plain)
    assert probed["metadata"] == plain["metadata"], "the same digest, so that an upgrade restarts nothing"
    spec = probed["spec"]["template"]["spec"]
    (mount,) = spec["initContainers"][0]["volumeMounts"]
    assert (mount["mountPath"], mount["recursiveReadOnly"]) == ("/data", "IfPossible")
    assert mount in spec["containers"][0]["volumeMounts"]

    command = probe_command("pod", probe.Paths(["/dev/shm"], []), str(tmp_path / "message"))
    assert "$" not in "".join(command), "which Kubernetes would expand"
    done = subprocess.run([sys.executable, *command[1:]], capture_output=True, text=True)
    assert "could change the dataset at /dev/shm" in done.stderr
    for state, reason in (
        ({"terminated": {"exitCode": done.returncode, "message": done.stderr}}, "CreateContainerConfigError"),
        ({"waiting": {"reason": "ErrImagePull"}}, "ImagePullBackOff"),
    ):
        waiting = pod(state={"waiting": {"reason": "PodInitializing"}})
        waiting["status"]["initContainerStatuses"] = [{"name": "probe", "state": state}]
        ready = diagnose([waiting], now=NOW).ready
        assert (ready.reason, "/dev/shm" in ready.message) == (reason, False)


# ---- GPUs


def folder_with(spec: ContainerSpec, folder: Path) -> Path:
    folder.mkdir(parents=True)
    (folder / SPEC).write_text(spec.text())
    return folder


def test_containers_get_different_gpus_or_wait(tmp_path: Path) -> None:
    (tmp_path / "nvidia-smi").write_text("#!/bin/sh\necho 0; echo 1; echo 2")
    (tmp_path / "nvidia-smi").chmod(0o755)
    program = write_engine(tmp_path, "import sys; sys.exit(' '.join(a for a in sys.argv if a.startswith('--device')))")
    spec = ContainerSpec(program, "image", ("train",), gpus={NVIDIA: 1}, dataset="ward")

    def start(name: str) -> str:
        with pytest.raises(engine.EngineError) as error:
            runner.Runner(folder_with(spec, tmp_path / name), None).run()
        return str(error.value).partition(f"--device={NVIDIA}=")[2].partition(")")[0]

    assert start("clients/first") == "0"
    assert [start("trials/abandoned"), start("clients/a"), start("clients/b")] == ["1", "1", "2"]
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(start, "clients/c")
        try:
            wait_for((tmp_path / "clients/c" / AWAITED_GPUS).exists, "its wait")
        finally:
            engine.remove_container(tmp_path / "clients/b")
        assert waiting.result() == "2"


def test_the_usable_gpus_are_listed_or_found(tmp_path: Path) -> None:
    spec = ContainerSpec("podman", "image", (), gpus={NVIDIA: 2})
    assert gpus.usable_gpus(spec) == {NVIDIA: ["0", "1"]}
    (tmp_path / "cdi").mkdir()
    (tmp_path / "cdi/broken.json").write_text("{")
    (tmp_path / "cdi/a.yaml").write_text(f"{{kind: {NVIDIA}, devices: [name: '10', name: '2', name: all]}}")
    assert gpus.usable_gpus(spec) == {NVIDIA: ["2", "10"]}
    assert gpus.usable_gpus(replace(spec, options=("--gpus=all",))) == {}
    with pytest.raises(CliError, match=r"requests 2 of nvidia\.com/gpu, and process\.container\.gpus lists 1"):
        gpus.usable_gpus(replace(spec, allowed_gpus=("2",)))
    assert gpu_variables(Abilities("apptainer"), {NVIDIA: ["2", "10"]})["CUDA_VISIBLE_DEVICES"] == "2,10"
