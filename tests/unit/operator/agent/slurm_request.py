"""Builds the Slurm job of a client."""

from pathlib import Path
from typing import Any

from unit.operator.agent.bench import SLURM
from unit.operator.agent.silo import client, site_file

from umbel_operator.agent.backends.slurm.job import SlurmJob
from umbel_operator.agent.values.federatedclient import ServerAddress

FOLDER = Path("/shared/umbel/clients/digits-1")


def request(resources: dict[str, Any] | None = None, data: str = "/shared/it's data", **slurm: Any) -> SlurmJob:
    site = site_file(datasets={"named": {"path": data}}, slurm={**SLURM, **slurm})
    asked = client(resources=resources or {})
    assert site.slurm is not None
    server = ServerAddress("grpcs://203.0.113.9:30443", "digits.default.umbel.internal")
    return SlurmJob(asked, site, site.slurm, server, FOLDER, {"PATH": "/bin", "SECRET": "x"})
