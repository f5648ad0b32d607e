"""What the agent submits for a client in a container, run by a real Slurm on two nodes."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml
from process.harness import Processes
from safetensors.numpy import load_file
from umbel_slurm.processes import PATH
from unit.operator.agent.silo import client, site_file

from umbel.wire import pki
from umbel_operator.agent.backends.slurm.job import SlurmJob
from umbel_operator.agent.values.federatedclient import ServerAddress

from .apptainer import shim
from .conftest import ROOT
from .rank_jobs import LOOPBACK, completed
from .served_job import ALONE, DOMAIN, SILO, Federation
from .user import SlurmUser

pytestmark = [pytest.mark.slurm, pytest.mark.frameworks]
EXAMPLE = ROOT / "examples/mnist-torch"
DATASET = "mnist-1-of-10"
TOKEN = "attempt-1"


def federation_of(processes: Processes, folder: Path) -> Federation:
    """Its client's ranks train a network of torch together."""
    folder.mkdir()
    job = yaml.safe_load((EXAMPLE / "parallel.yaml").read_text())
    job["spec"] |= {"silos": [{"name": SILO, "dataset": DATASET}], **ALONE, "rounds": {"total": 2}}
    return Federation(processes, folder, job, EXAMPLE)


def request(federation: Federation, folder: Path, **resources: Any) -> SlurmJob:
    """Builds the request as an agent does, and creates the client's folder."""
    slurm = {
        "container": {"program": str(shim(folder)), "images": {"registry.local/mnist": "/images/mnist.sif"}},
        "appPath": [str(EXAMPLE)],
        "environment": LOOPBACK,
        "rankHost": "127.0.0.1",
        **{"timeLimitSeconds": 600, "termSeconds": 30},
    }
    site = site_file(silo=SILO, datasets={DATASET: {}}, slurm=slurm, pods={"defaults": {"limits": {"cpu": "1"}}})
    app = {"image": "registry.local/mnist", "client": "parallel:app"}
    asked = client(silo=SILO, dataset=DATASET, app=app, resources={"limits": resources})
    (folder / "state").mkdir()
    federation.authority.issue(folder / "tls", pki.silo_id(DOMAIN, SILO))
    (folder / "token").write_text(TOKEN)
    assert site.slurm is not None
    return SlurmJob(
        asked,
        site,
        site.slurm,
        ServerAddress(federation.address, federation.name),
        folder,
        {"PATH": f"{PATH}:/nowhere"},
    )


async def test_two_ranks_in_containers_train_as_one_client_does_alone(
    large_site_user: SlurmUser, processes: Processes, tmp_path: Path
) -> None:
    """The models are equal except for the order in which floating-point numbers are added."""
    folder = tmp_path / "together"
    federation = federation_of(processes, folder)
    made = request(federation, folder, **{"umbel.dev/tasks": "2", "umbel.dev/nodes": "2"})
    id = await large_site_user.slurm.submit(made.script(TOKEN), made.options("umbel-site-attempt-1", "umbel silo=test"))
    log = folder / "client.log"
    await completed(large_site_user, id)
    assert large_site_user.nodes(id) == 2, log.read_text()
    assert log.read_text().count("rank 1 of 2: ready") == 1
    assert [(record["outcome"], record["full"]) for record in federation.history()] == [("Committed", 1)] * 2
    notes = [json.loads(line) for line in (folder / "apptainer.notes").read_text().splitlines()]
    assert sorted(inside["SLURM_PROCID"] for _, inside in notes) == ["0", "1"]
    for words, inside in notes:
        assert words[-1] == "/images/mnist.sif"
        assert inside["GLOO_SOCKET_IFNAME"] == "lo"
        assert inside["OMP_NUM_THREADS"] == "1"
        assert "/nowhere" not in inside["PATH"]
        assert "SLURM_JOB_NAME" not in inside, "nothing but what the ranks need"

    alone = federation_of(processes, tmp_path / "alone")
    await completed(large_site_user, await large_site_user.submit(alone.client("--rank-host", "127.0.0.1", **LOOPBACK)))
    models = [load_file(each.folder / "state/model.safetensors") for each in (federation, alone)]
    for name, array in models[1].items():
        np.testing.assert_allclose(models[0][name], array, atol=1e-3)
