"""A job with a pool, and the key of its devices."""

from typing import Any

from umbel.wire import pki
from umbel.wire.credentials import Credentials

from .deployment import Deployment, manifest

NAME = "a1b2c3d4e5f60718"


ROUNDS = {"total": 2, "updates": 3, "quorum": 3, "gatherSeconds": 60, "timeoutSeconds": 60}


def job(scheme: str, **pool: Any) -> dict[str, Any]:
    made = manifest(
        [],
        app={"client": "counting:app"},
        rounds=ROUNDS,
        privacy={"minCohort": 3, "allowSmallCohort": True},
        pool={"name": "phones", **pool},
        evaluation={"everyRounds": 1},
    )
    del made["spec"]["silos"]
    return made


def fleet(server: Deployment, pool: str) -> Credentials:
    return server.authority.issue(server.folder / pool, pki.pool_id("umbel.local", pool))
