"""A fleet of real Python and C clients runs two successive jobs on a hub, behind the Service from the guide."""

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import yaml
from docs.text import ROOT, blocks
from example_jobs.fleet import Fleet, RunningJob, run_two_jobs
from example_jobs.mixed import EXAMPLE, build
from umbel_cluster import images

from .object_store import BUCKET, SECRET, serving
from .two_clusters import Federation

pytestmark = pytest.mark.cluster


@contextmanager
def service_of_the_guide(federation: Federation) -> Iterator[str]:
    """Yields the Service's URL. The cluster has no load balancer, so that has its cluster IP."""
    documents = [yaml.safe_load(block.text) for block in blocks("yaml") if block.page == ROOT / "docs/hub/devices.md"]
    (service,) = [document for document in documents if document.get("kind") == "Service"]
    spec = json.loads(federation.hub.kubectl("create", "-o", "json", "-f", "-", input=json.dumps(service)))["spec"]
    try:
        yield f"https://{spec['clusterIP']}:{spec['ports'][0]['port']}"
    finally:
        federation.hub.kubectl("delete", "service", service["metadata"]["name"])


def import_job_image(federation: Federation, folder: Path) -> str:
    shutil.copytree(EXAMPLE, folder, ignore=lambda _, names: [name for name in names if not name.endswith(".py")])
    (folder / "Containerfile").write_text("ARG BASE\nFROM ${BASE}\nCOPY *.py /app/\n")
    federation.hub.import_image(images.example(folder))
    return str(images.reference(folder))


def test_a_fleet_runs_two_successive_jobs_on_a_hub(federation: Federation, tmp_path: Path) -> None:
    image = import_job_image(federation, tmp_path / "fleet")
    federation.umbel("pool", "create", "phones", "-o", tmp_path / "phones")

    @contextmanager
    def start_job(spec: dict[str, Any]) -> Iterator[RunningJob]:
        spec["app"]["image"] = image
        spec["model"]["credentialsSecret"] = SECRET
        spec["server"]["checkpoint"] = {"size": "100Mi"}
        name = spec["model"]["output"]["uri"].rpartition("/")[2]
        with federation.job("my-job", **spec, silos=None) as job:

            def count_rounds() -> int:
                return sum(entry["outcome"] == "Committed" for entry in job.status.get("history", ()))

            def fetch_output() -> bytes | None:
                conditions = [job.condition(type_).get("status") for type_ in ("Complete", "OutputWritten")]
                return store.fetch(name) if conditions == ["True", "True"] else None

            yield RunningJob(count_rounds, fetch_output)
            federation.hub.kubectl("delete", "fj", "my-job")

    fleet = Fleet(tmp_path)
    program = build(tmp_path / "source")
    with (
        serving(federation, tmp_path) as store,
        store.secret_of_a_job(store.secret),
        service_of_the_guide(federation) as url,
    ):
        options = ("--server", url, "--server-name", "my-job.default.umbel.internal", "--tls", tmp_path / "phones")
        with fleet.running(program, *options, "--jobs", "2", popen=federation.hub.popen):
            run_two_jobs(fleet, start_job, store=f"s3://{BUCKET}")
