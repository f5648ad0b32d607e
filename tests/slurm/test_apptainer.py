"""The agent's batch script runs the real client image in real Apptainer, on a real Slurm."""

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from needs import tool_is_missing
from process.harness import Processes
from safetensors.numpy import load_file
from umbel_cluster import images
from umbel_slurm import site as slurm_site
from umbel_slurm.processes import PATH
from unit.operator.agent.silo import client, site_file

from umbel.wire import pki
from umbel_operator.agent.backends.slurm.job import SlurmJob
from umbel_operator.agent.backends.slurm.scheduler.job_status import JobPhase
from umbel_operator.agent.values.federatedclient import ServerAddress

from .conftest import ROOT
from .served_job import ALONE, DOMAIN, SILO, Federation
from .user import SlurmUser

APPTAINER = shutil.which("apptainer") or str(ROOT / ".venv/apptainer/bin/apptainer")
pytestmark = pytest.mark.cluster  # which runs as root, and builds the image anyway
PASSWORD = "it's $ecret"
CLIENT = f"""
import getpass, os, numpy as np, umbel
from pathlib import Path

class Ordinary(umbel.Client):
    def initial(self, ctx):
        return dict(w=np.zeros(1))

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        assert getpass.getuser() and os.environ["PGPASSWORD"] == {PASSWORD!r}
        Path("/tmp/large").write_bytes(bytes(70 << 20))
        Path("/tmp/large").unlink()
        Path("~/in-the-home").expanduser().touch()
        Path("best.txt").write_text("mine")
        assert not os.access("/models", os.W_OK)
        return umbel.Update(dict(w=np.loadtxt("factor.txt") * np.loadtxt("/models/base.txt", ndmin=1)))

app = Ordinary()
"""
SPEC = {"app": {"client": "ordinary:app"}, "rounds": {"total": 1}, "evaluation": {"everyRounds": 0}, **ALONE}
JOB = {
    "apiVersion": "umbel.dev/v1alpha1",
    "kind": "FederatedJob",
    "metadata": {"name": "contained"},
    "spec": {**SPEC, "silos": [{"name": SILO, "dataset": "named"}]},
}


@pytest.fixture(scope="module", autouse=True)
def _apptainer() -> None:
    if not Path(APPTAINER).exists():
        tool_is_missing("hack/setup-system found neither Apptainer nor micromamba")


@pytest.fixture
def user(tmp_path: Path) -> Iterator[SlurmUser]:
    """A site that ends with the test, since no other test of its pass needs one."""
    with slurm_site.running("contained", gpus=1) as site, SlurmUser.at(site, tmp_path) as made:
        yield made


@pytest.fixture
def image(tmp_path: Path) -> Iterator[Path]:
    """The client image with the job's files, unpacked, because compressing it takes a minute."""
    folder = tmp_path / "image"
    subprocess.run(["tar", "-xf", images.client(), "--one-top-level=layers"], cwd=tmp_path, check=True)
    command = [APPTAINER, "--quiet", "build", "--disable-cache", "--sandbox", folder, f"oci:{tmp_path}/layers"]
    subprocess.run(command, check=True)
    shutil.rmtree(tmp_path / "layers")
    (folder / "app").mkdir(exist_ok=True)
    (folder / "app/ordinary.py").write_text(CLIENT)
    (folder / "app/factor.txt").write_text("6")
    yield folder
    shutil.rmtree(folder)


async def test_the_container_is_what_code_expects(
    user: SlurmUser, image: Path, processes: Processes, tmp_path: Path
) -> None:
    folder, models, password = tmp_path / "client", tmp_path / "models", tmp_path / "password"
    for made in (folder / "state", models):
        made.mkdir(parents=True)
    for file, text in {models / "base.txt": "7", password: PASSWORD, folder / "token": "t"}.items():
        file.write_text(text)
    federation = Federation(processes, tmp_path, JOB, image / "app")
    federation.authority.issue(folder / "tls", pki.silo_id(DOMAIN, SILO))
    dataset = {
        "secretEnv": [{"name": "PGPASSWORD", "file": str(password)}],
        "volumes": [{"mountPath": "/models", "path": str(models)}],
    }
    slurm = {
        "container": {"program": APPTAINER, "images": {"job": str(image)}, "options": ["--userns"]},
        "timeLimitSeconds": 600,
    }
    site = site_file(silo=SILO, datasets={"named": dataset}, slurm=slurm)
    assert site.slurm is not None
    asked = client(
        silo=SILO, app={"image": "job", "client": "ordinary:app"}, resources={"limits": {"nvidia.com/gpu": 1}}
    )
    job = SlurmJob(asked, site, site.slurm, ServerAddress(federation.address, federation.name), folder, {"PATH": PATH})
    assert "$ecret" not in job.script("t")

    _, ended = await user.until_phase(await user.slurm.submit(job.script("t"), job.options("a", "")), JobPhase.ENDED)
    said = (folder / "client.log").read_text()
    assert (ended.reason, "Traceback" in said) == ("Completed", False), said
    assert load_file(folder / "state/model.safetensors")["w"] == pytest.approx(42)
    assert (folder / "state/umbel-work/best.txt").read_text() == "mine"
    assert list((folder / "tmp").rglob("in-the-home"))
    assert "has requested a GPU, but none is visible" in said
