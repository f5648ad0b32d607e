"""The agent pulls an image with the real Apptainer, from a registry on loopback."""

import asyncio
import os
import subprocess
from pathlib import Path

import engines
import pytest
from umbel_cluster import archives

from umbel_operator.agent.backends.slurm.images import pull
from umbel_operator.agent.settings.slurm import SlurmSettings
from umbel_operator.agent.storage.image_files import ImageFile

pytestmark = pytest.mark.slurm


def test_an_image_becomes_one_file_and_a_missing_one_a_warning(tmp_path: Path) -> None:
    (tmp_path / "program").write_text("the job's code")
    archive = archives.of_program(tmp_path / "image.tar", "registry.local/job:1", tmp_path / "program")
    with engines.engine("apptainer", tmp_path / "engine") as apptainer, engines.registry(tmp_path) as registry:
        slurm = SlurmSettings.model_validate({"container": {"program": apptainer}})
        pushed = ImageFile.of(tmp_path, registry.push(archive, "job"), "client")
        missing = ImageFile.of(tmp_path, f"{registry.address}/missing:1", "client")
        assert asyncio.run(pull(pushed, slurm, os.environ)) == ""
        assert f"cannot pull {missing.image} on this node" in asyncio.run(pull(missing, slurm, os.environ))
        assert (pushed.contents(), missing.contents()) == ([pushed.path], [])
        assert not [path for path in (tmp_path / "engine/store").rglob("*") if path.is_file()], "nothing is cached"
        assert f"from: {pushed.image}" in subprocess.check_output([apptainer, "inspect", pushed.path], text=True)
