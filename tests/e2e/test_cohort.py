"""The study of `cohort.py` through agents without a cluster. `test_pods.py` has it in pods."""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import engines
import pytest
from agent.silos_with_agents import Agent, running, slurm_site
from commands import umbel
from umbel_cluster import images, postgres
from umbel_slurm import site as slurm
from umbel_slurm.processes import PATH

from .backend import CODE
from .cohort import COHORT_POLICY, Hospital, cohort_from, fill_warehouse, run_study
from .hub_with_agents import HubWithAgents, hub_without_silos
from .table import IMAGE, Object

pytestmark = [pytest.mark.api, pytest.mark.process]


@pytest.fixture(scope="module")
def federation(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HubWithAgents]:
    with hub_without_silos(tmp_path_factory) as hub:
        yield hub


@contextlib.contextmanager
def hospital(hub: HubWithAgents, kind: str, number: int, backend: Object, **environment: str) -> Iterator[Hospital]:
    name = f"{kind}-{number}"
    folder = hub.folder / name
    gates = hub.data / name
    for path in (folder, gates):
        path.mkdir(parents=True)
    (folder / "password").write_text(postgres.PASSWORD)
    (folder / "hub.kubeconfig").touch(0o600)
    (folder / "hub.kubeconfig").write_text(umbel("silo", "add", name, "--kubeconfig", hub._api.kubeconfig))
    with postgres.running() as database:
        rows = fill_warehouse(database, number)
        cohort = cohort_from(database, password={"file": f"{folder}/password"}) | {"env": {"GATES": str(gates)}}
        if "container" in backend.get("process", ()):
            cohort["volumes"] = [{"path": str(gates), "mountPath": "/gates"}]
            cohort["env"] = {"GATES": "/gates", "CLOSED_PORT": str(database.port), "HIDDEN_FILE": f"{folder}/password"}
        site = {"silo": name, "policy": COHORT_POLICY, "datasets": {name: cohort}, **backend}
        agent = Agent(name, folder, site, [f"--backend={section}" for section in backend], environment)

        def reboot() -> None:
            power_off(agent)
            agent.start()

        def snapshots() -> list[Path]:
            return list(agent.state_dir.glob("*/*/snapshot"))

        agent.start()
        try:
            yield Hospital(name, database, rows, agent.ask, reboot, snapshots, (folder / "agent.log").read_text)
        finally:
            print(agent.log())
            power_off(agent)
            hub.delete_jobs()
            hub.remove_silo(name)


def power_off(agent: Agent) -> None:
    """The hospitals share one engine, so with containers the others' clients are killed too."""
    agent.end(signal.SIGKILL)
    container = agent.site.get("process", {}).get("container")
    if container:
        subprocess.run([container["program"], "kill", "--all"], capture_output=True, check=False)
    for pid in running(agent.state_dir):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


@pytest.mark.slurm
def test_with_processes_and_slurm(federation: HubWithAgents, tmp_path: Path) -> None:
    plain = {"process": {"python": sys.executable, "appPath": [str(CODE)]}}
    batch = slurm_site(appPath=[str(CODE)], pollSeconds=1)
    with (
        slurm.running("cohort") as center,
        hospital(federation, "center", 1, batch, **{**center.environment, "PATH": PATH}) as first,
        hospital(federation, "desktop", 2, plain) as second,
        hospital(federation, "desktop", 3, plain) as third,
    ):
        federation.await_silos()
        run_study(federation, [first, second, third], lambda job: job["spec"]["app"].update(image=IMAGE), tmp_path)


@pytest.mark.timeout(1800)  # it waits for its images
def test_with_containers(federation: HubWithAgents, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    with (
        engines.registry(tmp_path_factory.mktemp("registry")) as registry,
        engines.engine("podman", tmp_path_factory.mktemp("podman")) as podman,
        contextlib.ExitStack() as stack,
    ):

        def add_image(manifest: Object) -> None:
            app = manifest["spec"]["app"]
            image = registry.push_code(CODE, "journeys-numpy") if app else registry.push(images.analysis(), "analysis")
            subprocess.run([podman, "pull", "--quiet", image], capture_output=True, check=True)
            app["image"] = image

        backend = {"process": {"container": {"program": podman}}}
        hospitals = [stack.enter_context(hospital(federation, "server", number, backend)) for number in (1, 2, 3)]
        federation.await_silos()
        run_study(federation, hospitals, add_image, tmp_path)
