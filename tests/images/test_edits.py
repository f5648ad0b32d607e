"""What reaches the registry after an edit, with real buildah, podman and Docker, and Umbel's real client image.

A web server on loopback stands for a hub of pretrained weights. It counts the downloads.
"""

import contextlib
import functools
import hashlib
import http.server
import json
import os
import random
import tarfile
import threading
import urllib.request
import zipfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import engines
import pytest
from hand_made_images import listed_paths
from umbel_cluster import images
from umbel_cluster.ports import free_port

from umbel.cli.main import run
from umbel.images.builder import Builder
from umbel.images.building import is_up_to_date
from umbel.images.settings import BuildSettings
from umbel.job import load
from umbel.report.parts import page
from umbel_operator.agent.storage.membership import FileStore
from umbel_operator.image_diff.image import read_image
from umbel_operator.image_diff.layer_reader import LayerReader
from umbel_operator.image_diff.reference import ImageReference
from umbel_operator.image_diff.registry import Repository
from umbel_operator.image_diff.report import report

pytestmark = pytest.mark.system

MANIFESTS = "application/vnd.oci.image.manifest.v1+json, application/vnd.docker.distribution.manifest.v2+json"
OPTIONS = {
    "buildah": ["--isolation=chroot"],
    "podman": ["--network=host", "--ulimit=nofile=4096:4096", "--ulimit=nproc=4096:4096"],  # it would raise the limits
    "docker": ["--network=host"],
}
# It keeps its download as Hugging Face's cache does: in a hidden folder, with a link, and only for its owner.
SCRIPT = """
import os, pathlib, urllib.request
import numpy as np
from umbel import script

PRETRAINED = "first"
RATE = 0.1
cache = pathlib.Path(os.environ["HF_HUB_CACHE"], PRETRAINED)
if not cache.exists():
    (cache / ".blobs").mkdir(parents=True)
    urllib.request.urlretrieve(f"{hub}/{{PRETRAINED}}", cache / ".blobs/weights")
    (cache / ".blobs/weights").chmod(0o600)
    (cache / "model.bin").symlink_to(".blobs/weights")
for file in (cache / "model.bin", "tables/embeddings.bin", "pictures/0.png", "requirements.txt"):
    pathlib.Path(file).read_bytes()
for _ in script.rounds(range(2), {{"weight": np.zeros(3)}}, examples=20):
    script.exchange()
"""


class WeightsHub(http.server.SimpleHTTPRequestHandler):
    downloads: Counter[str] = Counter()  # noqa: RUF012

    def log_request(self, *_: object) -> None:
        self.downloads[self.path.lstrip("/")] += 1


@pytest.fixture
def hub(tmp_path: Path) -> Iterator[str]:
    (tmp_path / "hub").mkdir()
    for name in ("first", "second"):
        (tmp_path / "hub" / name).write_bytes(random.Random(name).randbytes(3_000_000))
    WeightsHub.downloads.clear()
    with http.server.HTTPServer(("127.0.0.1", 0), functools.partial(WeightsHub, directory=tmp_path / "hub")) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[engines.Registry]:
    with engines.registry(tmp_path_factory.mktemp("registry")) as started:
        started.push(images.client(), "fl/umbel-client", images.VERSION)
        yield started


@pytest.fixture(params=OPTIONS)
def builder(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> Iterator[str]:
    folder = tmp_path_factory.mktemp("engine")
    with engines.engine(request.param, folder):
        monkeypatch.setenv("PATH", f"{folder}{os.pathsep}{os.environ['PATH']}")
        monkeypatch.setenv("XDG_CACHE_HOME", str(folder / "cache"))
        yield request.param


@pytest.fixture
def job(tmp_path: Path, hub: str) -> Path:
    """A script's folder, with one large file, and small ones that are large together."""
    folder, generator = tmp_path / "study", random.Random(0)
    files = {"tables/embeddings.bin": 2_000_000} | {f"pictures/{number}.png": 50_000 for number in range(30)}
    for name, size in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(generator.randbytes(size))
    (folder / "pictures/0.png").chmod(0o600)
    (folder / "requirements.txt").write_text("# nothing\n")
    (folder / "sample.csv").write_text("made,up\n")
    (folder / "train.py").write_text(SCRIPT.format(hub=hub))
    assert run(["new", f"--script={folder}/train.py"]) == 0
    with (folder / ".dockerignore").open("a") as ignore:
        ignore.write("!tables/embeddings.bin\n!pictures/**\n")
    return folder


def edit(file: Path, old: str, new: str) -> None:
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


def list_layers(image: str) -> dict[str, int]:
    """Returns the address of each layer, with its size in the registry."""
    repository, _, digest = image.replace("/", "/v2/", 1).partition("@" if "@" in image else f":{images.VERSION}")
    address = f"http://{repository}/manifests/{digest or images.VERSION}"
    with urllib.request.urlopen(urllib.request.Request(address, headers={"Accept": MANIFESTS})) as answer:
        return {f"http://{repository}/blobs/{layer['digest']}": layer["size"] for layer in json.load(answer)["layers"]}


def list_files(layers: list[str]) -> list[tuple[str, str]]:
    """Returns the path and the digest of each file that has content."""
    found = []
    for layer in layers:
        with urllib.request.urlopen(layer) as answer, tarfile.open(fileobj=answer, mode="r|*") as archive:
            for member in archive:
                if member.isfile() and member.size:
                    content = archive.extractfile(member).read()
                    found.append((member.name.removeprefix("./"), hashlib.sha256(content).hexdigest()))
    return found


def test_only_the_change_travels(registry: engines.Registry, builder: str, job: Path, tmp_path: Path) -> None:
    manifest, repository = job / "job.yaml", f"{registry.address}/fl/{builder}"
    base_layers = len(list_layers(f"{registry.address}/fl/umbel-client:{images.VERSION}"))
    settings = BuildSettings(repository, options=tuple(OPTIONS[builder]))

    def build() -> dict[str, int]:
        options = [f"--build-option={option}" for option in OPTIONS[builder]]
        assert run(["build", str(job), f"--push={repository}", f"--builder={builder}", "--plain-http", *options]) == 0
        assert is_up_to_date(manifest, settings)
        return list_layers(str(load(manifest).spec.app.image))

    first = build()
    own = list_files(list(first)[base_layers:])
    assert len({digest for _, digest in own}) == len(own), "no file is there twice"
    assert {"app/tables/embeddings.bin", "app/train.py", "app/requirements.txt"} <= dict(own).keys()

    # A fetched report is left out, whatever characters its name has.
    (job / "ward [a]+.html").write_text(page("study", "", []))
    assert is_up_to_date(manifest, settings)
    edit(job / "train.py", "RATE = 0.1", "RATE = 0.2")
    assert not is_up_to_date(manifest, settings)
    new = {layer: size for layer, size in build().items() if layer not in first}
    assert [path for path, _ in list_files(list(new))] == ["app/train.py"]
    assert sum(new.values()) < 10_000
    assert WeightsHub.downloads == {"first": 1}

    edit(job / "train.py", '"first"', '"second"')
    weights = {path: digest for path, digest in list_files(list(build())[base_layers:]) if path.startswith("opt/")}
    expected = hashlib.sha256((tmp_path / "hub/second").read_bytes()).hexdigest()
    assert weights == {"opt/weights/huggingface/second/.blobs/weights": expected}
    assert WeightsHub.downloads == {"first": 1, "second": 1}


def test_an_edit_replaces_the_code_layer(
    registry: engines.Registry,
    builder: str,
    job: Path,
    tmp_path: Path,
    capfd: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    options = [f"--build-option={option}" for option in OPTIONS[builder]]
    options += [f"--push={registry.address}/fl/code-{builder}", f"--builder={builder}", "--plain-http"]
    exports = []
    export = Builder.archive
    monkeypatch.setattr(Builder, "archive", lambda *arguments: exports.append(1) or export(*arguments))

    def build(*, only_code: bool) -> str:
        exit_code = run(["build", str(job), *options])
        printed = capfd.readouterr().err
        assert exit_code == 0, printed
        assert ("rebuilt only the layer with the code" in printed) == only_code, printed
        return str(load(job / "job.yaml").spec.app.image)

    for name in (".git/index", "lib/old.py", "lib/kept.py", "data/patients.csv"):
        (job / name).parent.mkdir(exist_ok=True)
        (job / name).write_text(f"# {name}\n")
    (job / "lib/link.py").symlink_to("kept.py")
    (job / "train.py").chmod(0o600)
    first = build(only_code=False)

    edit(job / "train.py", "RATE = 0.1", "RATE = 0.2")
    lines, downloaded_bytes = review(first, build(only_code=True), tmp_path)
    assert listed_paths(lines) == {"/app/train.py"}
    assert "Differences: 0 in the settings, and 1 in the files." in lines, "\n".join(lines)
    assert downloaded_bytes < 10_000

    (job / "lib/old.py").rename(job / "lib/new.py")
    layers = list(list_layers(build(only_code=True)))
    assert layers[:-1] == list(list_layers(first))[:-1]
    code = {path for path, _ in list_files(layers[-5:]) if path.startswith("app/") and path.endswith(".py")}
    assert code == {"app/train.py", "app/lib/new.py", "app/lib/kept.py"}

    (job / "lib/new.py").rename(job / "lib/old.py")
    edit(job / "train.py", "RATE = 0.2", "RATE = 0.1")
    assert build(only_code=True) == first

    assert not exports


@pytest.mark.parametrize("builder", ["buildah"], indirect=True)
def test_code_that_needs_a_left_out_file_is_told_the_line(
    registry: engines.Registry, builder: str, job: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    edit(job / ".dockerignore", "!tables/embeddings.bin\n", "")
    options = [f"--push={registry.address}/fl/lacking", f"--builder={builder}", "--build-option=--isolation=chroot"]
    assert run(["build", str(job), "--plain-http", *options]) == 2
    assert "add the line !tables/embeddings.bin to .dockerignore" in capfd.readouterr().err.splitlines()[-1]


@pytest.mark.parametrize("builder", ["buildah"], indirect=True)
def test_a_file_that_initial_writes_follows_each_edit(registry: engines.Registry, builder: str, tmp_path: Path) -> None:
    job = tmp_path / "writer"
    assert run(["new", str(job), "--template=numpy"]) == 0
    original = (job / "client.py").read_text()
    options = [f"--push={registry.address}/fl/writer", f"--builder={builder}", "--build-option=--isolation=chroot"]
    for text in ("", "first", "second"):
        writing = f"import os\nif not os.path.exists('note'):\n    open('note', 'w').write('{text}')\n"
        (job / "client.py").write_text(original + (writing if text else ""))
        assert run(["build", str(job), "--plain-http", *options]) == 0
        files = dict(list_files(list(list_layers(str(load(job / "job.yaml").spec.app.image)))[-2:]))
        assert files.get("app/note") == (hashlib.sha256(text.encode()).hexdigest() if text else None)


@pytest.mark.parametrize("builder", ["buildah"], indirect=True)
def test_no_layer_has_data(
    registry: engines.Registry, builder: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    job = tmp_path / "scans"
    assert run(["new", str(job), "--template=numpy"]) == 0
    for name in ("scans/p001.nii.gz", "scans/p001.dcm", "notes.jsonl", "cohort.npz", "cohort.pkl", "ward.sqlite"):
        (job / name).parent.mkdir(exist_ok=True)
        (job / name).write_text(name)
    (job / "simulation.yaml").write_text("data: {season-1: cohort.npz, season-2: scans, season-3: notes.jsonl}")
    options = [f"--push={registry.address}/fl/scans", f"--builder={builder}", "--build-option=--isolation=chroot"]
    base_layers = len(list_layers(f"{registry.address}/fl/umbel-client:{images.VERSION}"))
    for only_code in (False, True):
        (job / "client.py").write_text((job / "client.py").read_text() + "# an edit\n")
        assert run(["build", str(job), "--plain-http", *options]) == 0
        assert ("rebuilt only the layer with the code" in capfd.readouterr().err) == only_code
        layers = list(list_layers(str(load(job / "job.yaml").spec.app.image)))[base_layers:]
        assert {path for path, _ in list_files(layers)} == {"app/Containerfile", "app/client.py"}


def write_wheel(folder: Path, name: str) -> None:
    info = f"{name}-1.0.dist-info"
    with zipfile.ZipFile(folder / f"{name}-1.0-py3-none-any.whl", "w") as wheel:
        for number in range(100):
            wheel.writestr(f"{name}/{'long_' * 20}{number}.py", "found = 'a' in {'a', 'b', 'c'}\n")
        wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: 1.0\n")
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{info}/RECORD", "".join(f"{path},,\n" for path in [*wheel.namelist(), f"{info}/RECORD"]))


def review(old: str, new: str, state: Path) -> tuple[list[str], int]:
    """Returns the diff of two images, and the bytes of the layers that it has downloaded."""
    downloaded = []
    notes = FileStore(state).proxy_notes()
    with contextlib.ExitStack() as stack:
        sources = (Repository(ImageReference.parse(name), notes, plain_http=True) for name in (old, new))
        pair = [read_image(stack.enter_context(contextlib.closing(source))) for source in sources]
        return report(*pair, LayerReader(downloaded.append)), sum(layer.size for layer in downloaded)


def test_the_review_of_a_new_package_is_short(
    registry: engines.Registry, builder: str, job: Path, hub: str, tmp_path: Path
) -> None:
    def build(*packages: str) -> str:
        (job / "requirements.txt").write_text("\n".join(["--no-index", f"--find-links={hub}", *packages, ""]))
        options = [f"--build-option={option}" for option in OPTIONS[builder]]
        options += [f"--push={registry.address}/fl/review-{builder}", f"--builder={builder}"]
        assert run(["build", str(job), "--plain-http", "--no-check", *options]) == 0
        return str(load(job / "job.yaml").spec.app.image)

    for name in ("kept", "added"):
        write_wheel(tmp_path / "hub", name)
    first = build("kept")
    edit(job / "train.py", "RATE = 0.1", "RATE = 0.2")
    lines, downloaded_bytes = review(first, build("kept"), tmp_path)
    assert listed_paths(lines) == {"/app/train.py"}
    assert downloaded_bytes < 10_000

    lines, _ = review(first, build("kept", "added"), tmp_path)
    assert listed_paths(lines) == {"/app/train.py", "/app/requirements.txt"}, "\n".join(lines)
    assert any(line.startswith("  added    added (Python): 1.0 (") for line in lines)
    assert len(lines) <= 48


@pytest.mark.parametrize("builder", ["docker"], indirect=True)
def test_a_lone_script_has_empty_layers(registry: engines.Registry, builder: str, tmp_path: Path) -> None:
    """Some versions of Docker's classic builder fail after a COPY that changes nothing."""
    script = tmp_path / "lone/train.py"
    script.parent.mkdir()
    script.write_text(f"import numpy as np\nfrom umbel import script\n{SCRIPT[SCRIPT.index('for _ in') :].format()}")
    assert run(["new", f"--script={script}"]) == 0
    edit(script.with_name("job.yaml"), "sample: sample.csv", "")
    edit(script.with_name("job.yaml"), "{data}", "nothing")
    for _ in range(2):
        script.write_text(f"{script.read_text()}# an edit\n")
        assert run(["build", str(script.parent), f"--push={registry.address}/fl/lone", f"--builder={builder}"]) == 0


def test_an_outage_is_not_taken_for_a_missing_base(registry: engines.Registry, builder: str) -> None:
    for host, is_absent in ((registry.address, True), (f"127.0.0.1:{free_port()}", False)):
        assert Builder.find(builder, plain_http=host).is_absent_from_registry(f"{host}/other/base:1") == is_absent
