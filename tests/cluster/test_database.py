"""A client reads its rows from a real PostgreSQL, with a password from a Secret."""

import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from process.harness import wait_for

from .two_clusters import PATIENCE, Federation

pytestmark = pytest.mark.cluster

SILO, DATASET, PASSWORD = "silo-1", "digits-1-of-10", "s3cret$of-the-ward"
AS_POSTGRES = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", "--pdeathsig=QUIT"]
ROWS = f"""ALTER USER ward PASSWORD '{PASSWORD}'
CREATE TABLE patients AS SELECT generate_series(31, 50) AS age
"""


@pytest.fixture
def database(federation: Federation) -> Iterator[str]:
    """Its address, in the network of the hub's cluster."""
    programs, node = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent, federation.hub
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        shutil.chown(folder, "postgres")
        initdb = [*AS_POSTGRES, f"{programs}/initdb", "--no-sync", "--no-locale", "--username=ward", folder]
        postgres = [*AS_POSTGRES, f"{programs}/postgres"]
        subprocess.run(initdb, cwd="/", check=True)
        subprocess.run([*postgres, "--single", "-D", folder, "postgres"], input=ROWS.encode(), cwd="/", check=True)
        Path(folder, "pg_hba.conf").write_text("host all all all scram-sha-256\n")
        with node.popen([*postgres, "-D", folder, "-h", node.node_ip, "-k", folder], cwd="/") as server:
            try:
                ready = [programs / "pg_isready", "--quiet", "--host", folder]
                wait_for(lambda: subprocess.run(ready).returncode == 0, "PostgreSQL", PATIENCE)
                yield node.node_ip
            finally:
                server.send_signal(signal.SIGINT)


def test_rows_come_from_a_database(federation: Federation, troubled: str, database: str) -> None:
    kubectl = federation.hub.kubectl
    dataset = {
        "env": {"PGHOST": database},
        "secretEnv": [{"name": "PGPASSWORD", "secret": "ward-db", "key": "password"}],
        "volumes": [{"mountPath": "/credentials", "secret": "ward-db"}],
        "serviceAccountName": "ward-db",
        "supplementalGroups": [4000],
        "egress": [{"cidr": f"{database}/32", "ports": [5432]}],
    }
    spec = {
        "app": {"image": troubled, "client": "database:app"},
        "silos": [{"name": SILO, "dataset": DATASET}],
        "privacy": {"minCohort": 1, "allowSmallCohort": True},
        "rounds": {"total": 1},
        "metrics": [],
    }
    kubectl("create", "serviceaccount", "ward-db", "-n", SILO)
    try:
        with federation.sites({SILO: {"datasets": {DATASET: dataset}}}), federation.job("database", **spec) as job:
            job.until(lambda job: job.ready(SILO).get("reason") == "SecretMissing", "the missing Secret")
            assert f"Secret ward-db not found in namespace {SILO}" in federation.log(SILO)
            keys = ("--from-literal=user=ward", f"--from-literal=password={PASSWORD}")
            kubectl("create", "secret", "generic", "ward-db", "-n", SILO, *keys)
            job.until_complete()
            assert [m["value"] for m in job.status["metrics"] if m["phase"] == "evaluate"] == [pytest.approx(40.5)]
            assert PASSWORD not in federation.log(SILO) + kubectl("get", "fj,fc,deploy,events", "-A", "-o", "json")
    finally:
        kubectl("delete", "secret,serviceaccount", "ward-db", "-n", SILO, "--ignore-not-found")
