"""Lightning and Hugging Face on two ranks that `srun` has started, on the CPU."""

from pathlib import Path

import numpy as np
import pytest
from process.harness import Processes, manifest
from safetensors.numpy import load_file
from script.study import Study

from .rank_jobs import LOOPBACK, completed
from .served_job import ALONE, SILO, Federation
from .user import SlurmUser

pytestmark = [pytest.mark.slurm, pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]  # the frameworks' own


@pytest.mark.parametrize(("framework", "nodes"), [("lightning", 2), ("transformers", 1)])
async def test_a_trainer_whose_rank_is_killed_resumes_to_the_model_of_its_plain_run(
    large_site_user: SlurmUser, processes: Processes, tmp_path: Path, framework: str, nodes: int
) -> None:
    study = Study(tmp_path, [1])
    data = study.data["silo-1"]
    plain = study.alone("trainer_ranks.py", "{data}", framework)
    study.mark("silo-1", "dies")
    job = manifest([SILO], **ALONE, rounds={"total": 9, "timeoutSeconds": 600}, metrics=[])
    job["spec"]["app"] = {"script": "trainer_ranks.py", "args": ["{data}", framework], "sample": "sample"}
    federation = Federation(processes, tmp_path, job, study.folder)
    command = federation.client("--rank-host", "127.0.0.1", "--data", data, **LOOPBACK)
    await completed(large_site_user, await large_site_user.submit(command, tasks=2, nodes=nodes))
    assert not (data / "dies").exists()
    model = load_file(tmp_path / "state/model.safetensors")
    np.testing.assert_allclose(model["layer.weight"], plain["weight"], atol=1e-5)  # one rank adds in another order
    assert len((data / "steps-1").read_text()) == 4 + 1  # an epoch has one step
