"""A pod keeps the files of its code when the job ends, or the job's status says that they did not fit."""

import asyncio
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from umbel.client.environment import workdir
from umbel.common.contracts import kept_files
from umbel.wire import tls
from umbel_operator.hub.admin import Admin
from umbel_operator.hub.observed import ReportedStatus

from .deployment import JOB, NAMESPACE, PATIENCE, SERVER_NAME, Deployment, deployed, manifest
from .operator_calls import OPERATOR, call

pytestmark = pytest.mark.process

SCRIPT = """
import os
from pathlib import Path
import numpy as np
from umbel import script

model = {"w": np.zeros(1)}
for epoch in script.rounds(range(2), model, examples=20):
    model["w"] += 1
    with open("epochs.txt", "a") as file:
        file.write(f"{epoch} ")
    script.exchange()
os.mkdir("out")
Path("out/model.txt").write_text(str(model["w"][0]))
with open("checkpoint.bin", "wb") as file:
    file.truncate(SIZE)  # without taking that room
"""
CLIENT = """
from pathlib import Path
import numpy as np
import umbel

class Saving(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        with open("epochs.txt", "a") as file:
            file.write(f"{ctx.round - 1} ")
        return umbel.Update({"w": parameters["w"] + 1})

    def finished(self, parameters, ctx):
        Path("out").mkdir()
        Path("out/model.txt").write_text(str(parameters["w"][0]))
        with open("checkpoint.bin", "wb") as file:
            file.truncate(SIZE)

app = Saving()
"""
# The real command, whose marks for the kubelet go into the test's folder.
IN_POD = """
import sys
from pathlib import Path
from umbel.cli import start
from umbel.client.connection import training_member
from umbel.client.reporting import ending

ending.MARK, ending.MESSAGE = Path(sys.argv[1], "mark"), Path(sys.argv.pop(1), "message")
ending.wait_to_be_stopped = lambda: sys.exit(0)
training_member.STORE_SECONDS = 0.001  # a script may take longer than this to end
sys.exit(start.main())
"""


def start_pod(server: Deployment, folder: Path, client: str) -> subprocess.Popen[bytes]:
    (folder / "tmp").mkdir()
    options = {
        "--server": server.url,
        "--server-name": SERVER_NAME,
        "--tls": server.credentials("silo-1").certificate.parent,
        "--client": client,
        "--data": folder / "app/sample.txt",
        "--state": folder / "volume",
        "--path": folder / "app",
    }
    command = [sys.executable, "-c", IN_POD, str(folder), "client", *(f"{k}={v}" for k, v in options.items()), "--pod"]
    variables = {"TMPDIR": str(folder / "tmp"), workdir.SOURCE: str(folder / "app")}  # as for a read-only image
    return subprocess.Popen(command, cwd=folder / "app", env=os.environ | variables)


async def read_last_status(server: Deployment, pod: subprocess.Popen[bytes]) -> ReportedStatus:
    """Returns the status with which an operator stops the server."""
    context = tls.client_context(server.authority.issue(server.folder / "operator", OPERATOR))
    admin = Admin(lambda: context)
    address = server.endpoints["admin"].removeprefix("https://")
    try:
        async with asyncio.timeout(PATIENCE):
            while not (status := await admin.status(address, JOB, NAMESPACE)).handed_over:
                assert not pod.poll()
                await asyncio.sleep(0.05)
        return status
    finally:
        await admin.close()


@pytest.mark.parametrize(("is_script", "fits"), [(True, True), (True, False), (False, True), (False, False)])
async def test_a_pod_keeps_what_fits_of_its_files(is_script: bool, fits: bool, tmp_path: Path) -> None:
    app = tmp_path / "app"
    app.mkdir()
    code = SCRIPT if is_script else CLIENT
    (app / "train.py").write_text(code.replace("SIZE", str(1 if fits else shutil.disk_usage(tmp_path).total)))
    (app / "sample.txt").touch()
    (app / "pretrained.pt").touch()  # Umbel copies it into the working directory, but the script has not saved it
    job = manifest(
        ["silo-1"],
        app={"script": "train.py", "sample": "sample.txt"} if is_script else {"client": "train:app"},
        rounds={"total": 2},
        privacy={"minCohort": 1, "allowSmallCohort": True},
        preflight=True,
    )
    with deployed(tmp_path, job, more=("--operator", OPERATOR, "--path", str(app))) as server:
        await call(server, "PUT", "/members", ["silo-1"])
        pod = start_pod(server, tmp_path, "sample=sample.txt train.py" if is_script else "train:app")
        try:
            status = await read_last_status(server, pod)
        finally:
            pod.kill()
            pod.wait()

    assert (status.phase, list(status.warnings)) == ("Complete", [] if fits else ["FilesNotKept"])
    assert (tmp_path / "volume/model.safetensors").exists()
    kept = tmp_path / "volume" / kept_files.FOLDER
    names = {str(path.relative_to(kept)) for path in kept.rglob("*") if not path.is_dir()}
    assert names == {"epochs.txt", "out/model.txt", *(["checkpoint.bin"] if fits else [])}
    assert (kept / "epochs.txt").read_text() == "0 1 "  # nothing is from the preflight
    assert (tmp_path / "volume" / workdir.NAME / "out/model.txt").read_text() == "2.0"
