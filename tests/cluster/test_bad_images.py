"""What the status says if a real containerd cannot run a job's image."""

import io
import json
import struct
import tarfile
import time

import pytest
from umbel_cluster import archives, base
from umbel_cluster.cluster import Cluster
from umbel_cluster.processes import until
from unit.operator.agent.silo import client, site_file

from umbel_operator.agent.backends.kubernetes import manifests
from umbel_operator.agent.backends.kubernetes.diagnosis import diagnose
from umbel_operator.agent.values.federatedclient import ServerAddress
from umbel_operator.api.image_faults import may_have_failed_exec

from .small_workloads import apply, claim, namespace
from .two_clusters import PATIENCE, Federation, only, well_behaved

pytestmark = pytest.mark.cluster

FOREIGN = "registry.local/foreign:dev"
SPARC_64 = 43  # an ELF file's machine


@pytest.fixture(scope="module", autouse=True)
def bad_images(cluster_a: Cluster, tmp_path_factory: pytest.TempPathFactory) -> None:
    """One image has only Python. The other's `umbel` is the header of a program for another processor."""
    folder = tmp_path_factory.mktemp("foreign")
    program = struct.pack("<16sHH", b"\x7fELF\x02\x01\x01", 2, SPARC_64).ljust(256, b"\0")
    with tarfile.open(folder / "layer.tar", "w") as layer:
        member = tarfile.TarInfo("bin/umbel")
        member.size, member.mode = len(program), 0o755
        layer.addfile(member, io.BytesIO(program))
    cluster_a.import_image(archives.write(folder / "image.tar", FOREIGN, folder / "layer.tar", {"Env": ["PATH=/bin"]}))
    cluster_a.import_image(base.archive())


@pytest.mark.parametrize(("image", "reason"), [(base.REFERENCE, "ImageLacksUmbel"), (FOREIGN, "WrongArchitecture")])
def test_a_client_waits_with_the_cause(cluster_a: Cluster, image: str, reason: str) -> None:
    def diagnosed() -> str:
        pod = json.loads(cluster_a.kubectl("get", "pod", "client", "-n", where, "-o", "json"))
        statuses = pod["status"].get("containerStatuses", ())
        log = cluster_a.kubectl("logs", "client", "-n", where) if any(map(may_have_failed_exec, statuses)) else ""
        return diagnose([pod], now=time.time(), start_log=log).ready.reason

    with namespace(cluster_a) as where:
        asked = client(dataset="named")
        server = ServerAddress("grpcs://127.0.0.1:8443", "server")
        deployment = manifests.deployment(asked, site_file(datasets={"named": {}}), where, server, 1)
        spec = deployment["spec"]["template"]["spec"]
        spec["containers"][0]["image"] = image
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "client"}, "spec": spec}
        apply(cluster_a, where, claim(manifests.volume_name(asked)), manifests.key_secret(asked, where), pod)
        until(lambda: diagnosed() == reason, reason, PATIENCE)


def test_a_job_whose_image_lacks_umbel_fails(federation: Federation) -> None:
    with federation.job("no-umbel", app=well_behaved(base.REFERENCE), **only("silo-1")) as job:
        assert job.until_ended() == "Failed"
        assert job.condition("Failed")["reason"] == "ImageLacksUmbel"


def test_a_job_whose_image_is_for_another_processor_waits(federation: Federation) -> None:
    with federation.job("foreign", app=well_behaved(FOREIGN), **only("silo-1")) as job:
        job.until(lambda j: j.condition("ServerReady").get("reason") == "WrongArchitecture", "the cause")
        assert not job.condition("Failed")
