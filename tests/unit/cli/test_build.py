"""`umbel build` without a real builder. tests/images and tests/cluster/test_release.py have one, and a registry."""

import contextlib
import hashlib
import io
import json
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
from safetensors.numpy import save_file

import umbel
from umbel.cli.main import run
from umbel.errors import CliError
from umbel.images import base, check, credentials, pinning, probe, recipe, requirements, staging
from umbel.images.building import is_up_to_date
from umbel.images.selection import select_files
from umbel.images.settings import BuildSettings
from umbel.job import load
from umbel.tables.table import READSTAT_SUFFIXES, SUFFIXES
from umbel.wire import pki
from umbel_operator.api.joining import BUNDLE_KIND

DIGEST = "sha256:" + "ab" * 32
# A stand-in for Docker, whose engine does not run where the tests do.
APP_FAULT = 'umbel-values: {"initialFault": {"field": "spec.app.client", "code": "", "is_import": false}}'
DOCKER = f"""#!/bin/sh
printf '%s\\n' "$*" >> "$0.log"
case $* in build*--tag*) for last; do :; done; /usr/bin/find "$last" ! -type d -printf '%P\\n' > "$0.files" ;; esac
case $1 in
run) case $* in *uname*) echo x86_64 ;; *) echo 'layout: [["w", "F32", [1], false]]'; echo '[1, 1, 4]' ;; esac ;;
image) echo amd64 ;;
save) /bin/tar -C "$0.image" -cf - manifest.json layer.tar ;;
push) echo "v1: digest: {DIGEST} size: 1573" ;;
esac
"""
PUSH = "a.example/fl/b"
PUBLISHED = f"forge.example/umbel/umbel-client@{DIGEST}"


@pytest.fixture
def job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    assert run(["new", str(tmp_path / "my-job"), "--template=numpy"]) == 0
    return tmp_path / "my-job/job.yaml"


def install_docker(folder: Path, script: str) -> None:
    (folder / "docker").write_text(script)
    (folder / "docker").chmod(0o755)
    write_image(folder, {})


def write_image(folder: Path, files: dict[str, bytes]) -> None:
    """Writes what the stand-in saves: an image with one layer."""
    (folder / "docker.image").mkdir(exist_ok=True)
    (folder / "docker.image/manifest.json").write_text('[{"Layers": ["layer.tar"]}]')
    with tarfile.open(folder / "docker.image/layer.tar", "w:gz") as layer:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            layer.addfile(member, io.BytesIO(content))


def calls(folder: Path) -> dict[str, list[str]]:
    """Returns the last call of each of the stand-in's commands."""
    return {line.split()[0]: line.split() for line in (folder / "docker.log").read_text().splitlines()}


def built_files(folder: Path) -> set[str]:
    """Returns the files that the stand-in got in its last build, without those of the template."""
    return set((folder / "docker.files").read_text().splitlines()) - {"Containerfile", "client.py"}


def check_folder(containerfile: Path, sample: str = "") -> set[str]:
    """Returns the files that a build of the folder would get, unless it refuses one."""
    manifest = containerfile.with_name("job.yaml")
    app = {"script": "train.py", "sample": sample} if sample else {"client": "client:app"}
    head = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "study"}}
    manifest.write_text(json.dumps(head | {"spec": {"app": app, "silos": [{"name": "a", "dataset": "a"}]}}))
    selection = select_files(containerfile, load(manifest))
    credentials.refuse_in(selection)
    return set(map(str, selection.files))


def test_the_commands_for_docker(job: Path, tmp_path: Path) -> None:
    assert job.with_name("Containerfile").exists(), "`umbel new` writes it"
    install_docker(tmp_path, DOCKER)
    assert run(["build", str(job.parent), "--push", "registry.example.org:5000/fl/my-job:v1"]) == 0
    build, tried, push = (calls(tmp_path)[command] for command in ("build", "run", "push"))
    assert "--load" not in build
    assert f"--build-arg=BASE=registry.example.org:5000/fl/umbel-client:{umbel.__version__}" in build
    assert {"run", "--network=none", "--read-only", "--user=65532:65532"} <= set(tried)
    assert push == ["push", "registry.example.org:5000/fl/my-job:v1"]
    assert load(job).spec.app.image == f"registry.example.org:5000/fl/my-job@{DIGEST}"


@pytest.mark.parametrize(
    ("docker", "push", "fault"),
    [
        ("#!/bin/sh\nexit 1", "a.example/b", "`docker info` fails, podman is not installed, buildah is not installed"),
        (DOCKER, "ada:hunter2@a.example/b", "--push: invalid image name"),
        (DOCKER, "", "specify it with --base, or use --push"),
    ],
    ids=["no builder", "no name", "no base"],
)
def test_mistakes(
    job: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], docker: str, push: str, fault: str
) -> None:
    install_docker(tmp_path, docker)
    assert run(["build", str(job), "--push", push]) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert fault in line
    assert "hunter2" not in line


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("# é\nspec:\n  app:\n    client: a:b  # c\n", '# é\nspec:\n  app:\n    image: "new"\n    client: a:b  # c\n'),
        ("spec:\r\n  app:\r\n    image: old # c\r\n", 'spec:\r\n  app:\r\n    image: "new" # c\r\n'),
        ("spec:\n  app:\n    image:\n    client: a\n", 'spec:\n  app:\n    image: "new"\n    client: a\n'),
        (
            json.dumps({"spec": {"app": {"config": {"image": 28}}}}),
            json.dumps({"spec": {"app": {"image": "new", "config": {"image": 28}}}}),
        ),
    ],
)
def test_only_the_image_changes_in_a_manifest(before: str, after: str) -> None:
    assert pinning.with_image(before, "new") == after


@pytest.mark.parametrize(("docker", "exit_code"), [("#!/bin/sh\nexit 1", 2), (DOCKER, 0)], ids=["no builder", "built"])
def test_an_inconsistent_manifest_is_reported_before_the_build(
    job: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], docker: str, exit_code: int
) -> None:
    install_docker(tmp_path, docker)
    job.write_text(job.read_text() + "  privacy: {minCohort: 50}\n")
    assert run(["build", str(job), "--base=base"]) == exit_code
    assert "spec.privacy.minCohort: 50 is more than" in capsys.readouterr().err


def test_an_alias_is_not_edited() -> None:
    with pytest.raises(CliError, match="set it yourself to new"):
        pinning.with_image("a: &i old\nspec: {app: {image: *i}}", "new")


def test_an_ignore_file_of_ones_own_does_not_let_runs_into_the_image(tmp_path: Path) -> None:
    (tmp_path / ".dockerignore").write_text("!data\n")
    for _ in range(2):
        recipe.write(tmp_path)
    lines = (tmp_path / ".dockerignore").read_text().splitlines()
    assert (lines.count("runs"), lines[-1]) == (1, "!data")


def test_requirements_come_before_pyproject(tmp_path: Path) -> None:
    assert requirements.of(tmp_path) == []
    (tmp_path / "pyproject.toml").write_text('[project]\ndependencies = ["timm>=1"]')
    assert requirements.of(tmp_path) == ["timm>=1"]
    (tmp_path / "pyproject.toml").write_text('[tool.poetry.dependencies]\ntimm = "*"')
    with pytest.raises(CliError, match="export your dependencies"):
        requirements.of(tmp_path)
    (tmp_path / "requirements.txt").touch()
    assert requirements.of(tmp_path) == ["--requirement", "requirements.txt"]


def test_a_model_that_is_too_large_for_the_server(job: Path) -> None:
    """Without the spool, the server holds five times a large float32 model."""

    def warnings(peak: int, values: int, dtype: str = "F32") -> str:
        size = values * {"F32": 4, "BF16": 2}[dtype]
        printed = f'layout: [["w", "{dtype}", [{values}], false]]\n{[peak, values, size]}'
        return "\n".join(check.size_warnings(load(job), check.measurement(printed)))

    assert warnings(1 << 30, 1 << 27) == ""
    assert "memory: the job needs about 5.2Gi, but has 4Gi; raise it to 7Gi" in warnings(0, 1 << 28)
    assert "has 4Gi" in warnings(5 << 30, 1), "frozen weights count in `initial`"
    assert "the job needs about 9.2Gi" in warnings(0, 1 << 29, "BF16")


def test_the_image_of_a_program_is_checked_by_importing_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    example = Path(__file__).parents[3] / "examples/kmeans"
    monkeypatch.syspath_prepend(example)
    app = check.app_of(load(example / "job.yaml"))
    assert probe.main(app) == 0
    assert probe.main(app.replace(":program", ":missing")) == 2
    assert "umbel: spec.app.program" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        (pki.Authority, "a private key"),
        ('{"kind":"HubBackup","authority":{}}', "a backup of a hub"),
        (f"kind: {BUNDLE_KIND}\nsilo: a\n", "an invitation of a silo"),
        ("apiVersion: v1\nkind: Config\nusers:\n- name: a\n  user:\n    token: abc\n", "a kubeconfig"),
        ('{"users": [{"user": {"client-key-data": "LS0t"}}], "kind": "Config"}', "a kubeconfig"),
        (f"join:\n  bundle: |\n    kind: {BUNDLE_KIND}\n    silo: a\n", "an invitation of a silo"),
        (f'{{"private_key": "-----BEGIN PRIVATE KEY-----\\n{64 * "A"}\\n"}}', "a private key"),
    ],
)
def test_credentials_stay_out_of_the_image(
    job: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], text: object, kind: str
) -> None:
    install_docker(tmp_path, DOCKER)
    if not isinstance(text, str):
        pki.Authority.create(tmp_path / "ca")
        text = "".join(path.read_text() for path in sorted((tmp_path / "ca").iterdir()))
    for name in ("admin/left", "admin/.hidden", "runs/a/left"):
        (job.parent / name).parent.mkdir(parents=True, exist_ok=True)
        (job.parent / name).write_text(text)
    job.with_name("config.yaml").write_text(text)
    assert run(["build", str(job), "--base", "base"]) == 2
    assert f"{job.parent}: config.yaml is {kind}, and every silo" in capsys.readouterr().err
    assert "build" not in (tmp_path / "docker.log").read_text()
    with job.with_name(".dockerignore").open("a") as ignored:
        ignored.write("/config.yaml\n")
    assert run(["build", str(job), "--base", "base"]) == 0
    assert built_files(tmp_path) == set()


@pytest.mark.parametrize(
    ("copy", "ignored", "refused"),
    [
        ("COPY . /app", "*\n!src", True),
        ("COPY . /app", "src\n!src/*.yaml", True),
        ('COPY [".", "/app"]', "", True),
        ("copy --chown=1 a \\\n s* /app/", "", True),
        ("COPY a \\ \n# the rest\n  . /app/", "", True),
        ("ARG SRC=.\nCOPY ${SRC} /app", "", True),
        ("COPY . /app", "[^s]*", True),
        ("COPY . /app", "**.yaml", False),
        ("COPY . /app", "!./src/config.yaml", False),
        ("COPY requirements-${V}.txt /tmp/", "", False),
        ("COPY s${R}c /app", "", True),
        ("COPY --chown=$UID client.py /app", "", False),
        ("COPY client.py /src", "", False),
        ("COPY --from=first . /app", "", False),
        ("COPY . /app", "!src\n**/*.yaml", False),
        ("COPY . /app", "!src/config.yaml", False),
    ],
)
def test_only_what_the_image_gets_is_searched(tmp_path: Path, copy: str, ignored: str, refused: bool) -> None:
    (tmp_path / "src").mkdir()
    (tmp_path / "src/train.py").touch()
    (tmp_path / "src/config.yaml").write_text(f"kind: {BUNDLE_KIND}\n")
    (tmp_path / "Containerfile").write_text(f"FROM base\n{copy}\n")
    (tmp_path / ".containerignore").write_text(ignored)
    with pytest.raises(CliError, match="is an invitation") if refused else contextlib.nullcontext():
        check_folder(tmp_path / "Containerfile")


def test_the_containerfiles_own_ignore_file_counts_too(tmp_path: Path) -> None:
    files = {"Containerfile": "COPY . /app", ".dockerignore": "left", "Containerfile.dockerignore": "!l*"}
    for name, text in (files | {"left": f"kind: {BUNDLE_KIND}\n"}).items():
        (tmp_path / name).write_text(text)
    with pytest.raises(CliError, match=r"list them in Containerfile\.dockerignore"):
        check_folder(tmp_path / "Containerfile")


def test_files_that_only_speak_of_credentials_go_into_the_image(tmp_path: Path) -> None:
    files = {
        "Containerfile": "COPY . /app",
        ".dockerignore": "!*.yaml\n!*.md",
        "README.md": "kind: Secret\ndata:\n  password: yours\n",
        "keys.py": 'HEAD = "-----BEGIN PRIVATE KEY-----\\n"',
        "issuer.yaml": "kind: ConfigMap\ndata:\n  token: none\n",
        "template.yaml": "kind: Secret\ndata:\n  password: {{ .Values.password }}\n",
        "two.yaml": "kind: Gateway\nrefs:\n- name: a\n  kind: Secret\n---\nkind: ConfigMap\ndata:\n  a: b\n",
        "store.yaml": "kind: SecretStore\nmetadata:\n  name: a\n",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    check_folder(tmp_path / "Containerfile")
    (tmp_path / "README.md").rename(tmp_path / "secret.yaml")
    (tmp_path / "notes.md").write_text(f"The invitation:\n\nkind: {BUNDLE_KIND}\nsilo: a\n")
    with pytest.raises(CliError, match=r": notes\.md is an invitation of a silo, secret\.yaml is a Secret, and"):
        check_folder(tmp_path / "Containerfile")


@pytest.mark.parametrize(
    ("name", "ignored", "kind"),
    [
        ("src/Patients.CSV", "!src", "a table"),
        *((f"src/ward{suffix}", "!src", "a table") for suffix in (*SUFFIXES, *READSTAT_SUFFIXES) if suffix != ".gz"),
        *((name, "!w*", "a table") for name in ("ward.data.gz", "ward.csv.xz", "ward.xlsm", "ward.RData")),
        ("vocabulary.txt.gz", "!v*", ""),
        ("data/scans/1.png", "!**/*.png", "data"),
        ("Data/scans/1.png", "!**/*.png", "data"),
        ("Data/public/1.png", "!Data/public", ""),
        (".env", "!.*", "a file for passwords"),
        (".env.example", "!.*", ""),
        ("data/loader.py", "", ""),
        ("venv/lib/site-packages/sklearn/iris.csv", "!venv", ""),
        ("data/public/classes.txt", "data\n!data/public", ""),
        ("labels/a.csv", "!labels/*.csv", ""),
        (".env", "!.env", ""),
        ("prod.env", "!p*", "a file for passwords"),
        ("example.env", "!e*", ""),
        ("home/.aws/credentials", "!home", "a file for passwords"),
        (".docker/config.json", "!.docker", "a file for passwords"),
        ("kaggle.json", "!*.json", "a file for passwords"),
        ("model/config.json", "!model", ""),
        (".netrc", "!.*", "a file for passwords"),
        (".git/index", "!.*", "part of a Git repository, whose history may have data"),
        (".git/index", "!.git", ""),
    ],
)
def test_a_broad_line_does_not_publish_private_files(tmp_path: Path, name: str, ignored: str, kind: str) -> None:
    (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
    for path, text in {name: "1,1", "Dockerfile": "COPY . /app"}.items():
        (tmp_path / path).write_text(text)
    assert (name in check_folder(tmp_path / "Dockerfile")) == name.endswith(".py")
    (tmp_path / ".containerignore").write_text(ignored)
    with pytest.raises(CliError, match=f"{name} is {kind}, and") if kind else contextlib.nullcontext():
        assert name in check_folder(tmp_path / "Dockerfile")


def test_the_image_is_searched_if_an_option_may_add_files(
    job: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    install_docker(tmp_path, DOCKER)
    job.with_name("patients.csv").write_bytes(b"id,sick\n1,1\n")
    build = ["build", str(job), "--push", "a.example/b", f"--build-option=--build-context=more={job.parent}"]
    write_image(tmp_path, {"app/renamed": b"id,sick\n1,1\n"})
    assert run(build) == 2
    assert "patients.csv is a table (copied to /app/renamed)" in capsys.readouterr().err
    (tmp_path / "docker.image/layer.tar").write_bytes(b"\x28\xb5\x2f\xfd" + 1024 * b"z")
    assert run(build) == 2
    assert "cannot be searched for private files: layer layer.tar" in capsys.readouterr().err
    assert "push" not in calls(tmp_path)
    write_image(tmp_path, {"opt/lib/patients.csv": b"id,sick\n1,0\n"})  # of the same name and size, but a package's
    assert run(build) == 0


def test_buildx_loads_the_image(job: Path, tmp_path: Path) -> None:
    install_docker(tmp_path, DOCKER.replace("image)", "build) echo '  --load  Shorthand for --output' ;;\nimage)"))
    assert run(["build", str(job), "--base", "base"]) == 0
    assert "--load" in calls(tmp_path)["build"]


def test_an_unusual_architecture_is_said_unless_it_was_asked_for(
    job: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    install_docker(tmp_path, DOCKER.replace("amd64", "arm64").replace("x86_64", "aarch64"))
    assert run(["build", str(job), "--base", "base"]) == 0
    assert "is built for arm64, and does not run on amd64 nodes" in capsys.readouterr().err
    assert run(["build", str(job), "--base", "base", "--build-option=--platform=linux/arm64"]) == 0
    assert "arm64" not in capsys.readouterr().err


@pytest.mark.parametrize(
    ("platform", "fault"),
    [
        ("linux/arm64/v8", "was built for amd64, not for arm64; use --build-option=--no-cache"),
        ("linux/amd64,linux/arm64", "names amd64 and arm64, but only one image is pushed"),
    ],
)
def test_an_image_for_another_platform_than_the_one_asked_for_is_not_pushed(
    job: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], platform: str, fault: str
) -> None:
    install_docker(tmp_path, DOCKER)
    assert run(["build", str(job), "--push=a.example/b", "--no-check", f"--build-option=--platform={platform}"]) == 2
    assert fault in capsys.readouterr().err
    assert load(job).spec.app.image is None


def test_a_scripts_sample_goes_into_the_image_but_no_other_table(tmp_path: Path) -> None:
    for name in ("sample/rows.csv", "data/rows.csv", "patients.csv"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("1,2\n")
    (tmp_path / "sample/.env").write_text("TOKEN=1\n")
    containerfile = recipe.write(tmp_path)
    assert check_folder(containerfile, "sample") == {"Containerfile", "sample/rows.csv"}
    with pytest.raises(CliError, match=r"data/rows\.csv is among your data"):
        check_folder(containerfile, "data/rows.csv")
    (tmp_path / "sample/prod.env").write_text("TOKEN=1\n")
    with pytest.raises(CliError, match="a file for passwords"):
        check_folder(containerfile, "sample")


def test_the_manifests_of_a_folder_get_the_same_packages(job: Path, tmp_path: Path) -> None:
    job.with_name("training.yaml").write_text(job.read_text() + "  prepare: {scaling: true}\n")
    job.with_name("settings.yaml").write_text("rate: [")
    job.with_name("classes.yml").write_bytes(b"- \xff")
    install_docker(tmp_path, DOCKER)
    assert run(["build", str(job), "--base=base"]) == 0
    assert "--build-arg=UMBEL_EXTRAS=tables" in calls(tmp_path)["build"]


def test_a_preparation_gets_the_reader_of_tables_and_is_not_called_checked(job: Path, tmp_path: Path, capsys) -> None:
    job.write_text(job.read_text() + "  prepare: {scaling: true}\n")
    install_docker(tmp_path, DOCKER)
    assert run(["build", str(job), "--base=base"]) == 0
    assert "--build-arg=UMBEL_EXTRAS=tables" in calls(tmp_path)["build"]
    assert "checked:" not in capsys.readouterr().out


@pytest.mark.parametrize(
    ("setting", "failing", "said"),
    [
        ("prepare: {scaling: true}", "run*pyarrow", "add the line umbel[tables] to requirements.txt"),
        ("model: {initial: {from: Checkpoint, uri: a.safetensors}}", "run*=ls", "has no a.safetensors"),
        ("seed: 1", "build*--tag", "the build failed: spec.app.client: no timm; see its error above, and correct"),
    ],
)
def test_what_an_image_lacks_is_named(job: Path, tmp_path: Path, capsys, setting: str, failing: str, said: str) -> None:
    job.write_text(f"{job.read_text()}  {setting}\n")
    fault = "spec.app.client: no timm"
    failure = f"case $* in {failing}*) echo '#9 0.4 {APP_FAULT}\n#9 0.4 umbel: {fault}'; exit 1 ;; esac\n"
    install_docker(tmp_path, DOCKER + failure)
    assert run(["build", str(job), "--base=base"]) == 2
    assert said in capsys.readouterr().err


@pytest.mark.parametrize("compiler", ["", "/usr/bin/g++"])
def test_an_image_with_torch_says_whether_it_lacks_a_compiler(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], compiler: str
) -> None:
    """Mocks stand for the image's packages and programs, and for its `initial`."""
    monkeypatch.setattr("importlib.util.find_spec", lambda name: name == "torch")
    monkeypatch.setattr("umbel.images.compiler.list_missing", lambda: [] if compiler else ["g++"])
    monkeypatch.setattr(probe, "running_module", lambda *_, **__: nullcontext(SimpleNamespace(wait=lambda: 0)))
    assert probe.main('["--client=train.py"]') == 0
    assert check.measurement(capsys.readouterr().out).lacks_compiler == (not compiler)


# ---- Results of jobs


@pytest.fixture(scope="module")
def fetched(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with a real job's model, record and report under other names, and with its export."""
    folder = tmp_path_factory.mktemp("results")
    assert run(["new", str(folder / "job"), "--template=numpy"]) == 0
    assert run(["simulate", str(folder / "job"), f"--out={folder}/run"]) == 0
    assert run(["export", str(folder / "run"), f"--out={folder}/fetched/exported"]) == 0
    for name, other in {
        "model.safetensors": "weights.bin",
        "model.record.json": "about",
        "report.html": "a.txt",
    }.items():
        shutil.copy(folder / "run" / name, folder / "fetched" / other)
    return folder / "fetched"


def files_of(folder: Path, name: str) -> set[str]:
    return {str(path.relative_to(folder)) for path in (folder / name).rglob("*") if path.is_file()}


def test_results_are_left_out_by_their_marks(job: Path, fetched: Path, tmp_path: Path, capsys) -> None:
    install_docker(tmp_path, DOCKER)
    got = Path(shutil.copytree(fetched, job.parent / "got"))
    tensors = {"weight": np.zeros(2)}
    save_file(tensors, got / "model.safetensors", {"format": "pt"})  # of another program
    save_file(tensors, got / "initial.safetensors", {"buffers": "[]", "umbel.initial": "train.py"})
    (got / "report.html").write_text("<!doctype html>\n<title>About Umbel</title>")
    others = {"got/model.safetensors", "got/initial.safetensors", "got/report.html"}
    ignore = job.with_name(".dockerignore")
    ignore.write_text(f"{ignore.read_text()}!got/**\n")
    assert run(["build", str(job), "--base=base"]) == 0
    assert built_files(tmp_path) == others
    assert "got/a.txt, got/about, got/exported/, got/weights.bin" in capsys.readouterr().out

    ignore.write_text(f"!got/about\n{ignore.read_text()}!got/exported\n")
    job.write_text(job.read_text() + "  model: {initial: {from: Checkpoint, uri: ./got/weights.bin}}\n")
    assert run(["build", str(job), "--base=base"]) == 0
    assert built_files(tmp_path) == files_of(job.parent, "got") - {"got/a.txt"}

    (got / "a.txt").write_text("no report any more")
    assert run(["build", str(job), "--base=base"]) == 0
    assert built_files(tmp_path) == files_of(job.parent, "got")


@pytest.mark.parametrize("was_built", [False, True])
def test_the_guide_to_comparing_exports_lets_them_into_the_image(
    job: Path, fetched: Path, tmp_path: Path, was_built: bool
) -> None:
    install_docker(tmp_path, DOCKER)
    study = job.parent.rename(tmp_path / "study")
    for name in ("old", "new", "private"):
        shutil.copytree(fetched / "exported", study / name)
    if was_built:
        assert run(["build", str(study), "--base=base"]) == 0
    guide = (Path(__file__).parents[3] / "docs/train/evaluation.md").read_text("utf-8")
    (command,) = (line[2:] for line in guide.splitlines() if line.endswith("study/.dockerignore"))
    subprocess.run(["/bin/sh", "-c", command], cwd=tmp_path, check=True)
    assert run(["build", str(study), "--base=base"]) == 0
    assert built_files(tmp_path) == files_of(study, "old") | files_of(study, "new")


def test_manifests_of_any_name_stay_out_of_the_image(job: Path, tmp_path: Path) -> None:
    install_docker(tmp_path, DOCKER)
    evaluation = job.with_name("config.yaml")
    shutil.copy(job, evaluation)
    job.with_name("settings.yaml").write_text("about: FederatedJob\n")
    job.with_name("notes.py").write_text("kind: FederatedJob\n")
    assert run(["build", str(evaluation), f"--push={PUSH}"]) == 0
    assert built_files(tmp_path) == {"settings.yaml", "notes.py"}
    assert run(["build", str(job), f"--push={PUSH}"]) == 0
    assert built_files(tmp_path) == {"settings.yaml", "notes.py"}
    evaluation.write_text(evaluation.read_text().replace("sha256:ab", "sha256:cd"))
    assert is_up_to_date(job, BuildSettings(PUSH))

    ignore = job.with_name(".dockerignore")
    ignore.write_text(ignore.read_text() + "!config.yaml\n")
    assert run(["build", str(job), f"--push={PUSH}"]) == 0
    assert "config.yaml" in built_files(tmp_path)


def test_a_read_only_folder_builds_without_its_results(
    job: Path, fetched: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A mock refuses the writes, because no mode stops root."""
    keep_context = 'case $* in build*--tag*) for last; do :; done; /bin/cp -a "$last" "$0.context" ;; esac\n'
    install_docker(tmp_path, DOCKER + keep_context)
    shutil.copytree(fetched, job.parent / "got")
    (job.parent / "got/link").symlink_to("../client.py")
    (job.parent / "got/patients.csv").write_text("age\n71\n")
    write_bytes = Path.write_bytes

    def write_elsewhere(path: Path, content: bytes) -> int:
        if path.is_relative_to(job.parent):
            raise PermissionError
        return write_bytes(path, content)

    monkeypatch.setattr(Path, "write_bytes", write_elsewhere)
    assert run(["build", str(job), "--base=base"]) == 0
    (link,) = (tmp_path / "docker.context/got").iterdir()
    assert link.is_symlink()
    assert link.read_text() == job.with_name("client.py").read_text()
    assert not Path(calls(tmp_path)["build"][-1]).exists()


def test_a_run_is_left_out_whole_unless_the_job_starts_from_its_model(job: Path, fetched: Path, tmp_path: Path) -> None:
    install_docker(tmp_path, DOCKER)
    shutil.copytree(fetched.with_name("run"), job.with_name("first"))
    assert run(["build", str(job), "--base=base"]) == 0
    assert built_files(tmp_path) == set()
    job.write_text(job.read_text() + "  model: {initial: {from: Checkpoint, uri: first/model.safetensors}}\n")
    assert run(["build", str(job), "--base=base"]) == 0
    assert built_files(tmp_path) == {"first/model.safetensors"}


def test_a_containerfile_that_copies_a_result_by_name_still_builds(job: Path, fetched: Path, tmp_path: Path) -> None:
    install_docker(tmp_path, DOCKER)
    shutil.copytree(fetched, job.parent / "got")
    job.with_name(".dockerignore").unlink()
    job.with_name("Containerfile").write_text("FROM base\nCOPY got /app/\nCOPY got/weights.bin /opt/\n")
    assert run(["build", str(job)]) == 0
    assert built_files(tmp_path) == {"got/weights.bin"}


@pytest.mark.parametrize("failing", ["build*--tag", "run*probe"])
def test_code_that_needs_a_result_is_told_how_to_let_it_in(
    job: Path, fetched: Path, tmp_path: Path, capsys, failing: str
) -> None:
    shutil.copytree(fetched, job.parent, dirs_exist_ok=True)
    failure = f"case $* in {failing}*) echo '{APP_FAULT}\numbel: no weights.bin' >&2; exit 1 ;; esac\n"
    install_docker(tmp_path, DOCKER + failure)
    assert run(["build", str(job), "--base=base"]) == 2
    assert capsys.readouterr().err.endswith("add the line !weights.bin to .dockerignore\n")


# ---- Whether a build is needed


@pytest.mark.parametrize("containerfile", ["", "FROM base\nCOPY . /app\n"], ids=["the template", "with the manifest"])
def test_only_what_goes_into_the_image_asks_for_another_build(
    job: Path, fetched: Path, tmp_path: Path, containerfile: str
) -> None:
    install_docker(tmp_path, DOCKER)
    if containerfile:
        job.with_name("Containerfile").write_text(containerfile)
        job.with_name(".dockerignore").write_text("data\nruns\n")
    settings = BuildSettings(PUSH)
    assert not is_up_to_date(job, settings)
    assert run(["build", str(job), f"--push={PUSH}:v1"]) == 0
    shutil.copytree(fetched, job.parent, dirs_exist_ok=True)
    job.with_name("runs").mkdir()
    for ignored in ("runs/log", "data/more.csv"):
        (job.parent / ignored).write_text("1")
    job.with_name("client.py").touch()
    (tmp_path / "docker").unlink()
    assert is_up_to_date(job, settings)
    others = [BuildSettings(f"{PUSH}2"), BuildSettings(PUSH, "base"), BuildSettings(PUSH, options=("--arch=arm64",))]
    assert not any(is_up_to_date(job, other) for other in others)


@pytest.mark.parametrize(
    "change",
    [
        lambda job: job.with_name("client.py").write_text("other"),
        lambda job: job.with_name("client.py").chmod(0o755),
        lambda job: job.with_name("client.py").rename(job.with_name("other.py")),
        lambda job: job.with_name("link").symlink_to("client.py"),
        lambda job: job.with_name("Containerfile").write_text("FROM base"),
        lambda job: job.with_name(".dockerignore").write_text("**/.*\njob.yaml\ndata\nclient.py\n"),
        lambda job: job.write_text(job.read_text() + "  seed: 5\n"),
        lambda job: job.write_text(job.read_text().replace("sha256:ab", "sha256:cd")),
    ],
    ids=["content", "mode", "name", "link", "recipe", "ignored", "argument", "image"],
)
def test_each_change_asks_for_another_build(job: Path, tmp_path: Path, change) -> None:
    install_docker(tmp_path, DOCKER)
    assert run(["build", str(job), f"--push={PUSH}"]) == 0
    change(job)
    assert not is_up_to_date(job, BuildSettings(PUSH))


def test_an_option_that_may_name_files_asks_for_a_build_each_time(job: Path, tmp_path: Path) -> None:
    install_docker(tmp_path, DOCKER)
    option = f"--build-context=more={tmp_path}"
    assert run(["build", str(job), f"--push={PUSH}", f"--build-option={option}"]) == 0
    assert not is_up_to_date(job, BuildSettings(PUSH, options=(option,)))


def test_a_build_during_which_a_file_was_edited_is_not_noted(job: Path, tmp_path: Path) -> None:
    code = job.with_name("client.py")
    before = code.read_text()
    install_docker(tmp_path, DOCKER + f"case $* in build*--tag*) echo '# edited' >> {code} ;; esac\n")
    assert run(["build", str(job), f"--push={PUSH}"]) == 0
    assert not is_up_to_date(job, BuildSettings(PUSH))
    code.write_text(before)
    assert not is_up_to_date(job, BuildSettings(PUSH))


# ---- Weights and layers


def test_a_builder_that_does_not_see_the_last_image_builds_without_it(job: Path, tmp_path: Path, capsys) -> None:
    install_docker(tmp_path, DOCKER + "case $* in build*UMBEL_EARLIER*) exit 1 ;; esac\n")
    for _ in range(2):
        assert run(["build", str(job), f"--push={PUSH}"]) == 0
    assert capsys.readouterr().err.count("trying again, without the weights of the last image") == 1


@pytest.mark.parametrize(
    ("named", "downloads"), [({"a"}, []), ({"b"}, ["b"]), ({"a", "b"}, ["b", "a"])], ids=["same", "other", "more"]
)
def test_the_image_gets_the_weights_that_the_job_names_now(
    tmp_path: Path, named: set[str], downloads: list[str]
) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "a/model").touch()
    fetched = []

    def initial() -> int:
        for name in sorted(named - {path.name for path in tmp_path.iterdir()}):
            (tmp_path / name).mkdir()
            (tmp_path / name / "model").touch()
            fetched.append(name)
        return 0

    assert staging.download_weights(initial, tmp_path) == 0
    assert ({path.parent.name for path in tmp_path.glob("*/model")}, fetched) == (named, downloads)


def test_a_file_of_torch_hub_is_reused_only_if_its_name_has_its_digest(tmp_path: Path) -> None:
    """The job has changed the address of weights.pth from v1 to v2. `initial` caches by name, as torch.hub does."""
    cache = tmp_path / "torch/hub/checkpoints"
    cache.mkdir(parents=True)
    hashed = f"resnet-{hashlib.sha256(b'resnet').hexdigest()[:8]}.pth"
    online = {hashed: b"resnet", "weights.pth": b"v2", "net-20260101.pth": b"v2"}
    for name in online:
        (cache / name).write_bytes(b"resnet" if name == hashed else b"v1")
    fetched = []

    def initial() -> int:
        for name in sorted(online.keys() - {path.name for path in cache.iterdir()}):
            (cache / name).write_bytes(online[name])
            fetched.append(name)
        return 0

    assert staging.download_weights(initial, tmp_path) == 0
    assert {path.name: path.read_bytes() for path in cache.iterdir()} == online
    assert fetched == ["net-20260101.pth", "weights.pth"]


# ---- The base


def with_pull(answer: str) -> str:
    """Returns the stand-in with an empty store, whose pulls fail with this answer."""
    return DOCKER + f"case $* in image*.Id*) exit 1 ;; pull*) echo '{answer}' >&2; exit 1 ;; esac\n"


@pytest.mark.parametrize(
    ("answer", "is_absent"),
    [
        ("Error response from daemon: manifest unknown", True),
        (f"a.example/fl/umbel-client:{umbel.__version__}: not found", True),
        ("unauthorized: authentication required", False),
        ("pull access denied, repository does not exist or may require a login", False),
        ("dial tcp 127.0.0.1:443: connect: connection refused", False),
        ("docker-credential-desktop: executable file not found in $PATH", False),
    ],
)
def test_the_published_base_is_taken_only_if_the_registry_has_none(
    job: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys, answer: str, is_absent: bool
) -> None:
    """A mock stands for the wheel of a release."""
    monkeypatch.setattr(base, "name_published", lambda: PUBLISHED)
    install_docker(tmp_path, with_pull(answer))
    assert run(["build", str(job), f"--push={PUSH}"]) == 0
    expected = PUBLISHED if is_absent else f"a.example/fl/umbel-client:{umbel.__version__}"
    assert f"--build-arg=BASE={expected}" in calls(tmp_path)["build"]
    assert f"base image: {expected}\n" in capsys.readouterr().out


def test_an_installation_from_the_sources_knows_no_published_base(job: Path, tmp_path: Path, capsys) -> None:
    install_docker(tmp_path, with_pull("manifest unknown"))
    assert run(["build", str(job), f"--push={PUSH}"]) == 2
    assert "this source installation has no published client image" in capsys.readouterr().err


@pytest.mark.parametrize("has_base", [True, False])
def test_a_login_is_advised_only_if_the_base_is_missing(job: Path, tmp_path: Path, capsys, has_base: bool) -> None:
    install_docker(tmp_path, (DOCKER if has_base else with_pull("")) + "case $* in build*--tag*) exit 1 ;; esac\n")
    assert run(["build", str(job), "--base=base"]) == 2
    said = capsys.readouterr().err
    assert "--network=host" in said
    assert ("docker login" in said) != has_base


def test_a_denied_base_names_the_published_one(job: Path, tmp_path: Path, monkeypatch, capsys) -> None:
    monkeypatch.setattr(base, "name_published", lambda: PUBLISHED)
    install_docker(tmp_path, with_pull("denied") + "case $* in build*--tag*) exit 1 ;; esac\n")
    assert run(["build", str(job), f"--push={PUSH}"]) == 2
    assert capsys.readouterr().err.endswith(f"--base {PUBLISHED}\n")


@pytest.mark.parametrize(
    ("containerfile", "options"),
    [
        ("", ["--base=lab:1"]),
        ("", ["--build-option=--build-arg=BASE=lab:1"]),
        ('ARG TAG="1"\nfrom --platform=linux/amd64 lab:$TAG as First\nFROM first\n', []),
    ],
)
def test_a_changed_base_image_is_built_on(job: Path, tmp_path: Path, submit, containerfile: str, options) -> None:
    def install_with_base(image_id: str) -> None:
        install_docker(tmp_path, DOCKER + f"case $* in *Id*lab:1) echo {image_id} ;; *Id*) exit 1 ;; esac\n")

    if containerfile:
        job.with_name("Containerfile").write_text(containerfile)
    install_with_base("first")
    submit(f"--push={PUSH}", *options)
    assert "nothing has changed" in submit()
    install_with_base("second")
    assert "pushed" in submit()
    assert "nothing has changed" in submit()


# ---- Remembered options


@pytest.fixture
def submit(job: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys) -> Callable[..., str]:
    """Returns a function that runs `umbel submit` up to a mock hub, and returns its messages."""
    install_docker(tmp_path, DOCKER)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("umbel.cli.submit.connect", lambda *_: Mock(start=Mock(side_effect=CliError("at the hub"))))

    def call(*options: str, manifest: Path = job) -> str:
        assert run(["submit", str(manifest), *options]) == 2
        return capsys.readouterr().err

    return call


def test_submit_reuses_and_prints_the_last_builds_options(job: Path, tmp_path: Path, submit) -> None:
    options = [f"--build-option={word}" for word in ("--platform", "linux/amd64", "--network=host", "--no-cache")]
    assert run(["build", str(job), f"--push={PUSH}", "--base=lab:1", "--plain-http", "--no-check", *options]) == 0
    output = submit("--build-option=--network=none")
    assert ": --base=lab:1 --build-option=--platform=linux/amd64 --plain-http\n" in output
    kept = {"--build-arg=BASE=lab:1", "--platform=linux/amd64", "--network=none"}
    assert set(calls(tmp_path)["build"]) & {*kept, "--network=host", "--no-cache"} == kept
    assert "run" in calls(tmp_path), "--no-check holds for one build"
    assert "nothing has changed" in submit("--build-option=--platform=linux/amd64")

    output = submit("--push=b.example/fl/b", manifest=shutil.copy(job, job.with_name("test.yaml")))
    assert "--base=lab:1" in output
    assert "--plain-http" not in output, "that was for another registry"

    submit("--forget-options")
    assert kept.isdisjoint(calls(tmp_path)["build"])
    assert "reusing" not in submit()


@pytest.mark.parametrize(
    ("words", "name"),
    [
        (["--build-arg=INDEX=hunter2"], "--build-arg=INDEX"),
        (["--build-arg", "INDEX=hunter2"], "--build-arg=INDEX"),
        (["--creds", "ada:hunter2"], "--creds"),
        (["-xhunter2"], "-x"),
    ],
)
def test_a_possible_secret_is_not_stored_but_asked_for(tmp_path: Path, submit, words: list[str], name: str) -> None:
    options = [f"--build-option={word}" for word in words]
    submit(f"--push={PUSH}", "--base=lab:1", *options)
    stored = "".join(path.read_text() for path in (tmp_path / "cache").rglob("*.json"))
    assert "lab:1" in stored
    assert "hunter2" not in stored
    assert f"specify --build-option={name}=VALUE again" in submit().splitlines()[-1]
    assert submit(*options).endswith("at the hub\n")


def test_a_local_build_does_not_replace_the_options_of_a_pushed_image(job: Path, tmp_path: Path, submit) -> None:
    assert run(["build", str(job), "--base=lab:1"]) == 0
    submit(f"--push={PUSH}", "--build-option=--platform=linux/amd64")
    assert run(["build", str(job), "--base=laptop:1"]) == 0
    job.with_name("edit.py").touch()
    submit()
    assert {"--build-arg=BASE=lab:1", "--platform=linux/amd64"} <= set(calls(tmp_path)["build"])


def test_each_value_of_a_repeated_option_is_asked_for(submit) -> None:
    hosts = ["--build-option=--add-host=a:192.0.2.1", "--build-option=--add-host=b:192.0.2.2"]
    submit(f"--push={PUSH}", *hosts)
    assert "specify --build-option=--add-host=VALUE (2 times) again" in submit(hosts[0])
    assert submit(*hosts).endswith("at the hub\n")


def test_an_image_whose_bases_were_not_noted_is_built_again(tmp_path: Path, submit) -> None:
    submit(f"--push={PUSH}", "--base=lab:1")
    assert "nothing has changed" in submit()
    for path in (tmp_path / "cache").rglob("*.json"):  # as Umbel 0.8.0 wrote it
        path.write_text(
            json.dumps({key: value for key, value in json.loads(path.read_text()).items() if key != "bases"})
        )
    assert "building the image" in submit()


def test_a_build_argument_from_the_environment_is_not_lost(submit, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("INDEX", "hunter2")
    submit(f"--push={PUSH}", "--build-option=--build-arg=INDEX")
    assert submit().endswith("at the hub\n")
    monkeypatch.delenv("INDEX")
    assert "specify the environment variable INDEX again" in submit()


# ---- Tags, imports and files


def test_each_push_has_its_own_tag_and_survives_an_immutable_one(job: Path, tmp_path: Path, capsys) -> None:
    install_docker(tmp_path, DOCKER + f"case $* in 'push {PUSH}') echo tag is immutable >&2; exit 1 ;; esac\n")
    for _ in range(2):
        assert run(["build", str(job), f"--push={PUSH}"]) == 0
    log = (tmp_path / "docker.log").read_text().splitlines()
    assert len({line for line in log if line.startswith(f"push {PUSH}:")}) == 2
    assert load(job).spec.app.image == f"{PUSH}@{DIGEST}"
    assert "did not move the tag latest to it: tag is immutable" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("app", "module"),
    [("script: train.py", "json"), ("script: train.py", "forgotten"), ("client: train:app", "forgotten")],
)
def test_the_imports_of_a_job_with_a_preparation_are_checked(
    job: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys, app: str, module: str
) -> None:
    """The stand-in runs the real probe on the training code, without a container."""
    manifest = umbel.Job("client:app", name="study").yaml()
    job.write_text(
        manifest.replace("client: client:app", app) + "  data: {features: [age]}\n  prepare: {scaling: true}\n"
    )
    job.with_name("train.py").write_text(f"import {module}\nfrom umbel import script\nscript.data().prepared\n")
    monkeypatch.setenv("PYTHONPATH", str(job.parent))
    real_probe = f'for last; do :; done; exec {sys.executable} -m umbel.images.probe "$last"'
    install_docker(tmp_path, DOCKER + f"case $* in run*--client=*) {real_probe} ;; esac\n")
    is_missing = module == "forgotten"
    assert run(["build", str(job), f"--push={PUSH}"]) == (2 if is_missing else 0)
    errors = capsys.readouterr().err
    assert ("'forgotten'" in errors and "requirements.txt" in errors) == is_missing
    assert ("push" in calls(tmp_path)) != is_missing


def test_staging_keeps_subdirectories_and_prints_no_measurements(tmp_path: Path, monkeypatch, capsys) -> None:
    for name, size in {"a/b/code.py": 1, "a/b/words.txt": 1, "c/words.txt": 1, "c/table.bin": 1_000_000}.items():
        (tmp_path / "app" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "app" / name).write_bytes(bytes(size))
    for name in ("APP", "LAYERS", "WEIGHTS"):
        monkeypatch.setattr(staging, name, tmp_path / name.lower())
    monkeypatch.setattr(probe, "running_module", lambda *_, **__: nullcontext(SimpleNamespace(wait=lambda: 0)))
    assert probe.stage('["--client=train.py"]') == 0
    assert {str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*.*")} == {
        "app/a/b/code.py",
        "layers/small/a/b/words.txt",
        "layers/small/c/words.txt",
        "layers/large/c/table.bin",
    }
    assert capsys.readouterr().out == ""
