"""`make release` and `umbel build`, with real buildah and a real registry that asks for a password."""

import json
import re
import zipfile
from pathlib import Path

import pytest
from umbel_cluster import images

from umbel.job import load

from .registry import Registry
from .release import SOURCE_URL, buildah_options
from .two_clusters import ROOT, UMBEL

pytestmark = pytest.mark.cluster

# It stands for a download, which succeeds only while the image is built.
PRETRAINED = """
import os, pathlib, socket, iniconfig
weights = pathlib.Path(os.environ["{cache}"], "weights")
if os.getuid() == 0:
    weights.parent.mkdir(exist_ok=True)
    weights.touch(0o600)
    os.chmod("/app", 0o777)
else:
    assert len(open("/proc/net/route").readlines()) <= 1 and not os.access("/app", os.W_OK)
weights.read_bytes()
assert sorted(os.listdir("/app")) == ["Containerfile", "client.py", "requirements.txt"]
"""


@pytest.fixture(scope="module")
def folder(released: Registry) -> Path:
    return released.folder


@pytest.fixture(scope="module")
def options(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    return buildah_options(tmp_path_factory.mktemp("options"))


def test_wheels_and_images_have_what_an_index_shows(released: Registry, folder: Path) -> None:
    for package in ("umbel", "umbel_operator"):
        with zipfile.ZipFile(folder / f"dist/{package}-{images.VERSION}-py3-none-any.whl") as wheel:
            information = zipfile.Path(wheel, f"{package}-{images.VERSION}.dist-info/")
            assert (information / "licenses/LICENSE").read_text("utf-8") == (ROOT / "LICENSE").read_text("utf-8")
            lines = (information / "METADATA").read_text("utf-8").splitlines()
        assert {f"Project-URL: Source, {SOURCE_URL}", "Description-Content-Type: text/markdown"} <= set(lines)
    for name in ("umbel-client", "umbel-control", "umbel-analysis"):
        image = json.loads(
            released.run("buildah", "inspect", "--type=image", f"{released.host}/fl/{name}:{images.VERSION}")
        )
        labels = image["OCIv1"]["config"]["Labels"]
        shown = [labels[f"org.opencontainers.image.{key}"] for key in ("title", "version", "source")]
        assert shown == [name, images.VERSION, SOURCE_URL]


def new_job(registry: Registry, folder: Path, cache: str) -> Path:
    registry.run(UMBEL, "new", folder, "--template=numpy")
    (folder / "requirements.txt").write_text("iniconfig==2.0.0\n")  # another version than in constraints.txt
    for private in ("patients.csv", ".env"):
        (folder / private).touch()
    with (folder / "client.py").open("a") as client, (folder / "job.yaml").open("a") as manifest:
        client.write(PRETRAINED.format(cache=cache))
        manifest.write("  server: {resources: {limits: {memory: 64Mi}}}\n")
    return folder / "job.yaml"


def test_a_release_has_one_version_and_its_charts_name_its_image(released: Registry, folder: Path) -> None:
    image = f"{released.host}/fl/umbel-control:{images.VERSION}"
    stock = []
    for chart, values in (("hub", ()), ("silo", ("--set=site.silo=a,hub.existingSecret=b",))):
        address = f"oci://{released.host}/fl/charts/umbel-{chart}"
        rendered = released.run("helm", "template", address, f"--version={images.VERSION}", *values)
        # The manual gives the same address without a version, and Helm must then find the newest chart.
        guide = ROOT / {"hub": "docs/install.md", "silo": "docs/silo/kubernetes.md"}[chart]
        assert f"oci://$REGISTRY/charts/umbel-{chart} " in guide.read_text("utf-8")
        assert f"\nversion: {images.VERSION}\n" in released.run("helm", "show", "chart", address)
        assert set(re.findall(r'^ +image: "?([^"\s]+)', rendered, re.MULTILINE)) == {image}
        stock += re.findall(r'--analysis-image=([^"\s]+)', rendered)
    released.run("buildah", "pull", "--policy=always", image)
    assert [name.partition("@sha256:")[0] for name in stock] == [f"{released.host}/fl/umbel-analysis"]
    released.run("buildah", "pull", "--policy=always", *stock)
    for name, file in (("umbel", "images/Containerfile.template"), ("umbel_operator", "commands.py")):
        with zipfile.ZipFile(folder / f"dist/{name}-{images.VERSION}-py3-none-any.whl") as wheel:
            assert f"{name}/{file}" in wheel.namelist()


def test_a_new_job_is_built_pushed_and_pinned(released: Registry, options: list[str], tmp_path: Path) -> None:
    manifest = new_job(released, tmp_path / "my-job", "HF_HUB_CACHE")
    build = (UMBEL, "build", manifest.parent, f"--push={released.host}/fl/my-job", *options)
    (tmp_path / "nobody.json").write_text("{}")
    refused = released.attempt(*build, REGISTRY_AUTH_FILE=str(tmp_path / "nobody.json"))
    assert f"run `buildah login {released.host}`" in refused.stderr.splitlines()[-1], refused.stderr
    assert (refused.returncode, load(manifest).spec.app.image) == (2, None)
    assert "but has 64Mi; raise it to" in refused.stderr

    released.run(*build)
    pinned = str(load(manifest).spec.app.image)
    assert pinned.startswith(f"{released.host}/fl/my-job@sha256:")
    released.run("buildah", "pull", "--policy=always", pinned)
    released.run("buildah", "rmi", pinned)


def test_an_image_that_fails_in_a_pod_is_not_pushed(released: Registry, options: list[str], tmp_path: Path) -> None:
    manifest, image = new_job(released, tmp_path / "lost", "HOME"), f"{released.host}/fl/lost"
    done = released.attempt(UMBEL, "build", manifest, f"--push={image}", *options)
    message = r"would fail in a pod: .*FileNotFoundError.*outside /tmp\. The build left out patients\.csv; .*$"
    assert re.search(message, done.stderr), done.stderr
    assert "manifest unknown" in released.attempt("buildah", "pull", "--policy=always", image).stderr
