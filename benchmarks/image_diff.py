"""Seconds and memory of `umbel agent diff`, against a registry on loopback. It needs docker-registry and time.

    python benchmarks/image_diff.py [--megabytes 50 250]

For each size of the weights' layer, it compares images that differ in one line, and images whose weights differ too.
"""

import argparse
import gzip
import hashlib
import io
import json
import random
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path

import requests

from umbel_operator.agent.values.request import ApprovalRequest, requests_text

MANIFEST = "application/vnd.oci.image.manifest.v1+json"
SITE = {"silo": "bench", "policy": {"images": ["*"]}, "process": {"container": {}}, "datasets": {"rows": {}}}


def digest_of(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def push_blob(url: str, data: bytes, media_type: str) -> dict[str, object]:
    upload = requests.post(f"{url}/blobs/uploads/").headers["Location"]
    requests.put(f"{upload}&digest={digest_of(data)}", data=data).raise_for_status()
    return {"mediaType": media_type, "digest": digest_of(data), "size": len(data)}


def push_layer(url: str, path: str, content: bytes) -> tuple[dict[str, object], str]:
    """Returns the layer's descriptor, and its digest before compression."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        parent = tarfile.TarInfo(path.rpartition("/")[0])  # builders write an entry for each folder
        parent.type = tarfile.DIRTYPE
        tar.addfile(parent)
        header = tarfile.TarInfo(path)
        header.size = len(content)
        tar.addfile(header, io.BytesIO(content))
    blob = gzip.compress(archive.getvalue(), compresslevel=1)
    return push_blob(url, blob, "application/vnd.oci.image.layer.v1.tar+gzip"), digest_of(archive.getvalue())


def push_image(host: str, *layers: tuple[dict[str, object], str]) -> str:
    url = f"http://{host}/v2/study"
    config = {"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids": [diff_id for _, diff_id in layers]}}
    settings = push_blob(url, json.dumps(config).encode(), "application/vnd.oci.image.config.v1+json")
    fields = {"schemaVersion": 2, "mediaType": MANIFEST, "config": settings, "layers": [blob for blob, _ in layers]}
    manifest = json.dumps(fields).encode()
    requests.put(f"{url}/manifests/latest", data=manifest, headers={"Content-Type": MANIFEST}).raise_for_status()
    return f"{host}/study@{digest_of(manifest)}"


def measure(title: str, folder: Path, old: str, new: str) -> None:
    request = ApprovalRequest("study-x", "default", "study", "uid", "umbel.local", new, "client:app", "rows", 60)
    (folder / "state/approvals/requests.json").write_text(requests_text({request.name: request}))
    options = [f"--site={folder}/site.yaml", f"--state-dir={folder}/state", f"--against={old}", "--plain-http"]
    # GNU time, since a child of this process would begin with the peak of this one, which has held the weights.
    timed = ["time", "-f", f"{title:<32}%e s  %M KiB", sys.executable, "-m", "umbel", "agent", "diff", "study"]
    done = subprocess.run([*timed, *options], capture_output=True, text=True, check=True)
    print(done.stderr.splitlines()[-1])


def compare_images(host: str, folder: Path, megabytes: int) -> None:
    url = f"http://{host}/v2/study"
    weights = [push_layer(url, "opt/weights", random.Random(seed).randbytes(megabytes * 10**6)) for seed in (0, 1)]
    code = [push_layer(url, "app/train.py", b"rate = %f\n" % rate) for rate in (0.1, 0.2)]
    old = push_image(host, weights[0], code[0])
    measure(f"{megabytes} MB, one line", folder, old, push_image(host, weights[0], code[1]))
    measure(f"{megabytes} MB, other weights", folder, old, push_image(host, weights[1], code[1]))


def main(sizes: list[int], folder: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        host = f"127.0.0.1:{probe.getsockname()[1]}"
    settings = {"version": 0.1, "storage": {"filesystem": {"rootdirectory": str(folder)}}, "http": {"addr": host}}
    (folder / "registry.json").write_text(json.dumps(settings))
    (folder / "site.yaml").write_text(json.dumps(SITE))
    (folder / "state/approvals").mkdir(parents=True)
    log = folder / "registry.log"
    serve = ["docker-registry", "serve", str(folder / "registry.json")]
    with log.open("w") as output, subprocess.Popen(serve, stdout=output, stderr=output) as registry:
        try:
            while "listening on" not in log.read_text() and registry.poll() is None:
                time.sleep(0.1)
            for megabytes in sizes:
                compare_images(host, folder, megabytes)
        finally:
            registry.kill()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, nargs="+", default=[50, 250], help="sizes of the weights' layer")
    with tempfile.TemporaryDirectory() as scratch:
        main(parser.parse_args().megabytes, Path(scratch))
