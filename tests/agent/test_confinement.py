"""`umbel agent check` with real engines, and with a site's mistakes planted. The image has Python, and no Umbel."""

import contextlib
import json
import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import engines
import pytest
import yaml
from agent.silos_with_agents import UMBEL
from commands import umbel
from ordinary_user import ACCOUNT, OrdinaryUser
from process.harness import wait_for
from umbel_cluster import base
from unit.operator.agent.silo import client, site_file

from umbel_operator.agent.backends.container import runner
from umbel_operator.agent.backends.container.describe import describe_container
from umbel_operator.agent.backends.container.spec import NOT_STARTED, RELAY, SPEC, Route
from umbel_operator.agent.backends.local import actions
from umbel_operator.agent.backends.process import launcher
from umbel_operator.agent.backends.slurm.job import SlurmJob
from umbel_operator.agent.confinement.probe_result import ProbeResult, collect_from_slurm
from umbel_operator.agent.maintenance.confinement import latest_result
from umbel_operator.agent.settings.site import load
from umbel_operator.agent.storage import directory
from umbel_operator.agent.values.client_records import ClientStart, Owner
from umbel_operator.agent.values.federatedclient import ServerAddress

pytestmark = [pytest.mark.api, pytest.mark.process, pytest.mark.timeout(1200)]  # the first test waits for the image

PROXY = "http://nurse:made-up-password@127.0.0.1:9"  # nothing connects to it
GREET = """
import socket, ssl, sys
connection = socket.create_connection(sys.argv[1].removeprefix("--server=").split(":"))
ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_socket(connection, server_hostname="the.server")
"""
GPUS = """<?xml version="1.0" ?>
<!DOCTYPE nvidia_smi_log SYSTEM "nvsmi_device_v12.dtd">
<nvidia_smi_log>
<gpu id="00000000:18:00.0"><uuid>GPU-aa</uuid><minor_number>1</minor_number></gpu>
<gpu id="00000000:2A:00.0"><uuid>GPU-bb</uuid><minor_number>0</minor_number></gpu>
</nvidia_smi_log>"""
# Gives its command a /dev of its own, in which the device of /dev/zero stands in for two GPUs.
WITH_GPUS = """set -e
mount -t tmpfs -o mode=755 tmpfs "$0"
for name in null zero full random urandom tty fd stdin stdout stderr; do cp -a /dev/$name "$0"; done
mkdir "$0/pts" "$0/shm"
mknod -m 666 "$0/nvidia0" c 1 5
mknod -m 666 "$0/nvidia1" c 1 5
mount --bind /dev/pts "$0/pts"
mount --rbind "$0" /dev
exec "$@"
"""
READ_GPUS = "import os; os.system('echo $CUDA_VISIBLE_DEVICES; for n in 0 1; do head -c1 /dev/nvidia$n | wc -c; done')"
UNTIL_STOPPED = (
    "import signal; signal.signal(15, lambda *_: exit()); open('/run/umbel/state/ready', 'w'); signal.pause()"
)
DELETE = "import os; os.system('env; cat /proc/1/environ'); os.unlink('/data/a share/scan')"


@dataclass
class Engine:
    name: str
    program: str
    image: str
    user: OrdinaryUser | None
    files: dict[str, str]


@pytest.fixture(scope="module")
def image(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with engines.registry(tmp_path_factory.mktemp("registry")) as registry:
        yield registry.push(base.archive(), "base")


@pytest.fixture(scope="module", params=["rootless", "docker", "apptainer"])
def engine(request: pytest.FixtureRequest, image: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Engine]:
    folder = tmp_path_factory.mktemp("e")
    user = None
    with contextlib.ExitStack() as stack:
        if request.param == "rootless":
            program, user = stack.enter_context(engines.rootless_podman(folder))
        else:
            program = stack.enter_context(engines.engine(request.param, folder))
        # Apptainer's image stays unpacked, because compressing it takes long.
        files = {image: str(folder / "store/image")} if request.param == "apptainer" else {}
        fetch = ["build", "--sandbox", files[image], f"docker://{image}"] if files else ["pull", image]
        subprocess.run([*(user.prefix if user else ()), program, *fetch], check=True)
        if files:
            Path(files[image], "app").mkdir()
        yield Engine(request.param, program, image, user, files)


class Site:
    """A silo whose dataset has a share below it, both writable for everyone."""

    def __init__(self, engine: Engine, folder: Path) -> None:
        self.engine = engine
        self.folder = folder
        self.state_dir = folder / "umbel/box"
        self.as_root: list[str] = []  # a prefix for each command, before it becomes the engine's user
        self.environment = {"XDG_STATE_HOME": str(folder)}
        for name in ("srv/scans", "srv/scans/a share", "share"):
            (folder / name).mkdir(parents=True)
            (folder / name).chmod(0o777)
        (folder / "share/scan").touch()
        self.mount = ["mount", "--bind", str(folder / "share"), str(folder / "srv/scans/a share")]
        if engine.user:
            self.mount[:0] = engine.user.as_root
        self.write()

    def write(self, dataset: str = "srv/scans", **container: Any) -> None:
        container = {"program": self.engine.program, "images": self.engine.files} | container
        site = {"silo": "box", "policy": {"images": ["*/base@*"]}, "process": {"container": container}}
        site["datasets"] = {"named": {"path": str(self.folder / dataset)}}
        (self.folder / "site.yaml").write_text(yaml.safe_dump(site))

    def check(self, *options: str) -> subprocess.CompletedProcess[str]:
        return self.run([str(UMBEL), "agent", "check", f"--site={self.folder}/site.yaml", *options])

    def run_job(self, code: str, image: str = "", **changes: Any) -> subprocess.CompletedProcess[str]:
        folder = self.state_dir / "clients/job"
        folder.mkdir(parents=True, exist_ok=True)
        request = client(app={"image": image or self.engine.image, "client": "a:b"})
        spec = describe_container(
            request, load(self.folder / "site.yaml"), folder, ["python3", "-c", code, f"--server={RELAY}"]
        )
        (folder / SPEC).write_text(replace(spec, **changes).text())
        return self.run(runner.command(folder))

    def verdicts(self) -> dict[str, str]:
        result = ProbeResult.latest(self.state_dir, "named")
        assert result is not None
        return {finding.topic: finding.verdict for finding in result.findings}

    def run(self, command: Sequence[str]) -> subprocess.CompletedProcess[str]:
        user = self.engine.user
        if user:
            user.give(self.folder)
        prefix = user.prefix if user else engines.as_its_user(self.engine.program)
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        line = [*self.as_root, *prefix, "env", *variables, *command]
        done = subprocess.run(line, capture_output=True, text=True, env={"PATH": os.environ["PATH"]})
        print(done.stdout, done.stderr)
        return done


@pytest.fixture
def site(engine: Engine, tmp_path: Path) -> Iterator[Site]:
    site = Site(engine, tmp_path)
    subprocess.run(site.mount, check=True)
    yield site
    subprocess.run([*site.mount[:-4], "umount", "--lazy", site.mount[-1]], check=True)


only_rootless = pytest.mark.parametrize("engine", ["rootless"], indirect=True)


def test_patients_behind_links_are_counted(site: Site) -> None:
    (site.folder / "archive/p1").mkdir(parents=True)
    (site.folder / "srv/scans/p1").symlink_to(site.folder / "archive/p1")
    (site.folder / "srv/scans/p2").symlink_to("a share")
    for done in (site.check(), site.run_job("pass")):
        assert done.returncode == 0
        said = " ".join((done.stdout + done.stderr).split())
        assert "cannot read 1 of the dataset's 4 entries, such as '/data/p1'; replace links" in said


def test_what_a_site_gets_wrong_by_accident_is_prevented(site: Site) -> None:
    docker_settings = Path(site.engine.program).with_name("client") / "config.json"
    docker_settings.parent.mkdir(exist_ok=True)
    docker_settings.write_text(json.dumps({"proxies": {"default": {"httpsProxy": PROXY}}}))
    site.environment |= {"https_proxy": PROXY, "APPTAINERENV_A": PROXY, "APPTAINER_BIND": f"{site.folder}:/mnt"}

    check = site.check()
    assert check.returncode == 0
    assert "/data/a share" in " ".join(check.stdout.split())
    assert "/mnt" not in check.stdout
    verdicts = site.verdicts()
    assert {verdicts[topic] for topic in ("dataset", "network", "secrets", "user", "capabilities")} == {"good"}
    assert latest_result(load(site.folder / "site.yaml"), site.state_dir, "named") is not None

    job = site.run_job(DELETE)
    assert "Read-only file system" in job.stderr
    assert "made-up-password" not in job.stdout + job.stderr + check.stdout + check.stderr
    assert (site.folder / "share/scan").exists()


def test_the_table_says_whether_memory_is_really_limited(site: Site) -> None:
    with (site.folder / "site.yaml").open("a") as file:
        file.write("pods: {defaults: {limits: {memory: 64Mi}}}\n")
    job = site.run_job("b'x' * (200 << 20)")
    assert (site.verdicts()["memory"], job.returncode) in {("good", 137), ("warning", 0)}
    assert ("cannot limit memory" in job.stderr) == (job.returncode == 0)


def test_a_second_way_to_the_dataset_refuses_the_job(site: Site) -> None:
    site.write(options=[f"--mount=type=bind,source={site.folder}/srv,destination=/mnt"])
    job = site.run_job("print('it has run')")
    assert (job.returncode, job.stdout) == (NOT_STARTED, "")
    assert "the job could change the dataset at /mnt/scans" in job.stderr


@only_rootless
def test_a_second_way_that_only_permissions_guard_is_not_good(site: Site) -> None:
    (site.folder / "plain/scans").mkdir(parents=True)
    (site.folder / "plain").chmod(0o555)
    site.write(options=[f"--volume={site.folder}/plain:/mnt"], dataset="plain")
    job = site.run_job("open('/mnt/scans/planted', 'w')")
    assert (job.returncode, site.verdicts()["dataset"]) == (0, "warning")
    assert "protected only by file permissions at /mnt" in job.stderr


@only_rootless
def test_a_share_that_the_engine_does_not_see_refuses_the_job(site: Site) -> None:
    """The share is mounted where podman's own, older mount table does not get it."""
    late = site.folder / "srv/scans/a share/late"
    (site.folder / "share/late").mkdir()
    assert site.engine.user is not None
    as_root = site.engine.user.as_root
    subprocess.run([*as_root, "mount", "--make-private", late.parent], check=True)
    subprocess.run([*as_root, "mount", "--types=tmpfs", "tmpfs", late], check=True)
    check = site.check()
    assert (check.returncode, site.verdicts()["shares"]) == (1, "REFUSED")
    assert "the machine has for /data/a share/late;" in " ".join(check.stdout.split())
    job = site.run_job("print('it has run')")
    assert (job.returncode, job.stdout) == (NOT_STARTED, "")


@pytest.mark.parametrize("engine", ["apptainer"], indirect=True)
def test_under_apptainer_a_job_can_open_only_its_own_gpu(site: Site) -> None:
    """No GPU was at hand, so the device files and nvidia-smi are stand-ins. GPU 0 has the file /dev/nvidia1."""
    for name in ("bin", "dev"):
        (site.folder / name).mkdir()
    (site.folder / "bin/nvidia-smi").write_text(f"#!/bin/sh\n[ $1 = -q ] && echo '{GPUS}' || seq 0 1\n")
    (site.folder / "bin/nvidia-smi").chmod(0o755)
    site.environment["PATH"] = f"{site.folder}/bin:{os.environ['PATH']}"
    site.as_root = ["unshare", "--mount", "sh", "-c", WITH_GPUS, str(site.folder / "dev")]
    job = site.run_job(READ_GPUS, gpus={"nvidia.com/gpu": 1})
    assert job.stdout.split() == ["GPU-aa", "0", "1"]
    assert site.verdicts()["GPUs"] == "good"


def test_the_runner_can_tell_a_hung_probe_from_a_slow_engine(site: Site) -> None:
    (site.folder / "srv/scans/python3").write_text("#!/bin/sh\nexec /bin/sleep 600\n")
    (site.folder / "srv/scans/python3").chmod(0o755)
    site.write(options=["--env=PATH=/data"])
    impatient = f"import {runner.__name__} as runner, sys, umbel.cli.main as cli; runner.SLOW_SECONDS = 1"
    command = f"{impatient}; runner.PROBE_SECONDS = 0; sys.exit(cli.run(sys.argv[1:]))"
    check = site.run([sys.executable, "-c", command, "agent", "check", f"--site={site.folder}/site.yaml"])
    assert (check.returncode, check.stdout.count("the probe in the container does not answer")) == (1, 1)


@pytest.mark.parametrize("engine", ["apptainer"], indirect=True)
@pytest.mark.parametrize("has_second_way", [False, True])
def test_the_script_of_a_batch_job_probes_its_container(site: Site, has_second_way: bool) -> None:
    """A shell function stands in for srun, and Python's module `this` for the job. The center has told Apptainer to
    mount all file systems of the node."""
    (site.folder / "apptainer.conf").write_text("mount hostfs = yes\n")
    site.environment["APPTAINER_CONFIG_FILE"] = str(site.folder / "apptainer.conf")
    options = [f"--bind={site.folder}/srv:/mnt"] if has_second_way else []
    container = {"program": site.engine.program, "images": site.engine.files, "options": options}
    settings = site_file(datasets={"named": {"path": f"{site.folder}/srv/scans"}}, slurm={"container": container})
    assert settings.slurm is not None
    folder = site.state_dir / "clients/job"
    (folder / "state").mkdir(parents=True)
    (folder / "token").write_text("t")
    request = client(app={"image": site.engine.image, "client": "a:b"})
    script = SlurmJob(request, settings, settings.slurm, ServerAddress("", ""), folder, {}, module="this").script("t")
    done = site.run(["sh", "-c", 'srun() { shift 3; "$@"; }\n' + script.replace("exec srun", "srun")])
    collect_from_slurm(folder)
    expected = (2, "REFUSED", False) if has_second_way else (0, "good", True)
    assert (done.returncode, site.verdicts()["dataset"], bool(done.stdout)) == expected
    assert site.verdicts()["secrets"] == "good"
    result = latest_result(settings, site.state_dir, "named")
    assert result is not None
    assert site.mount[-1] not in " ".join(result.table().split()), "the node's own path of the share"


@only_rootless
def test_check_names_leaked_secrets_and_a_network(site: Site) -> None:
    wrapper = site.folder / "podman"
    wrapper.write_text(f'#!/bin/bash\nexec {site.engine.program} "${{@/#--network=none/--network=host}}"\n')
    wrapper.chmod(0o755)
    site.write(program=str(wrapper), options=["--env-host", f"--volume={site.folder}/umbel:/mnt:ro"])
    # The machine may have no network, so the engine gets one that leads nowhere.
    with_interface = 'ip link add ward0 type veth peer name ward1 && ip link set ward0 up && exec "$@"'
    site.as_root = ["unshare", "--net", "sh", "-c", with_interface, "sh"]
    site.environment["REGISTRY_TOKEN"] = "made-up"
    check = site.check()
    text = " ".join(check.stdout.split())
    assert check.returncode == 1
    assert "REGISTRY_TOKEN" in text.partition("the secrets in")[2].partition(";")[0]
    assert "the job could read the agent's keys at /mnt/box" in text
    assert site.verdicts()["network"] == "REFUSED"
    assert "the container has ward0, but should have no network" in text


@only_rootless
def test_a_job_has_the_users_files_without_a_copy_of_the_image(site: Site) -> None:
    assert site.run_job("open('/run/umbel/state/model', 'w')").returncode == 0
    assert os.stat(site.state_dir / "clients/job/state/model").st_uid == ACCOUNT.pw_uid
    layers = Path(site.engine.program).with_name("store") / "overlay"
    assert len(list(layers.glob("*/diff/usr/bin/python3"))) == 1


@only_rootless
def test_an_image_without_its_digest_runs_by_its_id(site: Site) -> None:
    assert site.engine.user is not None
    listing = [*site.engine.user.prefix, site.engine.program, "images", "--quiet", "--no-trunc"]
    name = site.engine.image.partition("@")[0] + "@sha256:" + "0" * 64
    assert "set its ID in process.container.images" in site.run_job("", name).stderr
    site.write(images={name: subprocess.check_output(listing, text=True).strip()})
    assert site.run_job("print(1)", name).stdout == "1\n"


@only_rootless
@pytest.mark.parametrize(
    ("container", "remedy"),
    [({"options": ["--env=PATH=/nowhere"]}, "the image has no python3"), ({"gpus": [63]}, "nvidia-ctk cdi generate")],
)
def test_an_engines_error_has_a_remedy(site: Site, container: dict[str, Any], remedy: str) -> None:
    site.write(**container)
    check = site.check()
    assert (check.returncode, check.stdout.count(remedy)) == (1, 1)
    assert "program: good" not in check.stdout


@only_rootless
def test_a_probed_job_reaches_its_server(site: Site) -> None:
    with ThreadPoolExecutor() as pool, socket.create_server(("127.0.0.1", 0)) as server:
        job = pool.submit(site.run_job, GREET, route=Route(*server.getsockname(), "the.server"))
        server.settimeout(240)
        with server.accept()[0] as connection:
            assert b"the.server" in connection.recv(4096)
        assert "ssl.SSL" in job.result().stderr, "the end of the connection has reached it too"


@pytest.mark.parametrize("engine", ["docker", "rootless"], indirect=True)
def test_root_uninstalls_another_users_agent_only_under_docker(site: Site) -> None:
    """Under Docker, a folder of another owner stands in for an agent of that user, since all share one daemon."""
    engine = site.engine
    with tempfile.TemporaryDirectory() as shared:  # others may not look into the folders of pytest
        os.chmod(shared, 0o711)
        state_dir = Path(shared, "state")
        request = client(app={"image": engine.image, "client": "a:b"})
        folder = state_dir / "clients" / Owner.of(request).folder
        folder.parent.mkdir(parents=True)
        directory.make(folder, Owner.of(request), b"key")
        for path in (state_dir, *state_dir.rglob("*")):
            os.chown(path, 12345, 12345)
        uninstall = ("agent", "uninstall", f"--site={site.folder}/site.yaml", f"--state-dir={state_dir}")
        if engine.name != "docker":
            assert "belongs to another user" in umbel(*uninstall, fails=True)
            return
        spec = describe_container(request, load(site.folder / "site.yaml"), folder, ["python3", "-c", UNTIL_STOPPED])
        directory.write(folder / SPEC, spec.text())
        actions.record_start(folder, ClientStart("t", 1, 0.0, ServerAddress("", ""), ""))
        with launcher.start(folder, "t", runner.command(folder), os.environ):
            try:
                wait_for((folder / "state/ready").exists, "the container")
                assert "1 clients removed" in umbel(*uninstall)
            finally:
                launcher.kill(folder, "t")
        assert engines.containers_of(engine.program) == []


def rows_of(site: Site) -> dict[str, tuple[str, str]]:
    result = ProbeResult.latest(site.state_dir, "named")
    assert result is not None
    return {topic: (verdict, text) for topic, verdict, text in result.findings}


def test_nothing_is_added_to_a_plain_container(site: Site) -> None:
    check = site.check()
    verdict, text = rows_of(site)["added"]
    assert "and more" not in check.stdout
    if site.engine.name == "apptainer":
        assert text.endswith(
            "every container has. variables: cannot be distinguished from the image's, so see the full list below"
        )
    else:
        assert verdict == "good"


@only_rootless
def test_the_table_has_what_containers_conf_adds(site: Site) -> None:
    (site.folder / "other").mkdir()
    (site.folder / "containers.conf").write_text(
        f'[containers]\nvolumes = ["{site.folder}/other:/extra"]\npidns = "host"\nenv = ["MYSQL_PWD=planted"]\n'
    )
    site.environment["CONTAINERS_CONF"] = str(site.folder / "containers.conf")
    check = site.check()
    rows = rows_of(site)
    assert rows["added"][1].endswith(
        f"mounts: {site.folder}/other at /extra (writable); variables: MYSQL_PWD; shared: the machine's process list "
        "(pid)"
    )
    assert "and more, see added" in " ".join(check.stdout.split())
    assert (check.returncode, rows["secrets"][0], "planted" in check.stdout) == (0, "warning", False)
    assert rows["secrets"][1].startswith("the job gets MYSQL_PWD;")


def test_the_table_has_what_options_add(site: Site) -> None:
    (site.folder / "other").mkdir()
    mount = f"--mount=type=bind,source={site.folder}/other,destination=/mnt,ro"
    site.write(options=[mount, "--env=DB_PASSWORD=planted", "--network=host"])
    assert site.check().returncode == 0
    rows = rows_of(site)
    assert f"mounts: {site.folder}/other at /mnt (read-only);" in rows["added"][1]
    assert "the machine's network (net)" in rows["added"][1]
    assert rows["secrets"][1].startswith("your options pass the job DB_PASSWORD.")


@pytest.mark.parametrize("engine", ["docker", "apptainer"], indirect=True)
def test_a_job_gets_the_engines_proxy_only_if_it_has_no_password(site: Site) -> None:
    open_proxy = "http://127.0.0.1:9"  # nothing connects to it
    docker_settings = Path(site.engine.program).with_name("client") / "config.json"
    docker_settings.parent.mkdir(exist_ok=True)
    docker_settings.write_text(json.dumps({"proxies": {"default": {"httpProxy": open_proxy, "httpsProxy": PROXY}}}))
    site.environment |= {"http_proxy": open_proxy, "https_proxy": PROXY}
    try:
        job = site.run_job("import os; os.system('env; cat /proc/1/environ')")
    finally:
        docker_settings.unlink()
    assert f"http_proxy={open_proxy}" in job.stdout.split()
    assert "made-up-password" not in job.stdout + job.stderr
