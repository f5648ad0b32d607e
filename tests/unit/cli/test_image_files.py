"""Which files of a job's folder go into its image, and what the build says about the others."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from umbel.cli.main import run
from umbel.cli.new import SOURCES
from umbel.errors import CliError
from umbel.images import left_out, recipe, workspace
from umbel.images.selection import Selection, select_files
from umbel.job import JobError, load

ROOT = Path(__file__).parents[3]
DATA = ("scans/p001.nii.gz", "scans/p001.dcm", "notes.jsonl", "cohort.npz", "cohort.pkl", "ward.sqlite")
# The beginning and the last lines of the template of 0.2.0, with what later builds appended.
EARLIER_IGNORE_FILE = """\
# What stays out of the image, which every silo can read. Add your data here. A line like !labels.csv lets a file in.
**/.*
job.yaml
data
!data/*.py
**/*.csv
# Results of jobs. `umbel build` writes this list anew; a line !NAME outside it lets one into the image.
config.yaml
# End of the results.
"""


@pytest.fixture
def job(tmp_path: Path) -> Path:
    assert run(["new", str(tmp_path / "job"), "--template=numpy"]) == 0
    return tmp_path / "job"


def write(folder: Path, *names: str, text: str = "71,ill\n") -> None:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        with (folder / name).open("a") as file:
            file.write(text)


def select(folder: Path) -> Selection:
    return select_files(folder / "Containerfile", load(folder / "job.yaml"))


def added_files(folder: Path) -> set[str]:
    """Returns the files and links that a builder gets, besides the template's."""
    with workspace.copy_selection(select(folder)) as (_, copy):
        paths = {str(path.relative_to(copy)) for path in copy.rglob("*") if path.is_symlink() or path.is_file()}
    return paths - {"Containerfile", "client.py"}


def test_a_folder_with_too_many_files_is_refused_unless_they_are_excluded(
    job: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("umbel.images.selection.MAX_ENTRIES", 30)
    write(job, *(f"scans/{number}.dcm" for number in range(30)))
    with pytest.raises(CliError, match=r"has more than 30 files; add a line like scans to \.dockerignore"):
        select(job)
    write(job, ".dockerignore", text="scans\n")
    assert not added_files(job)


def set_sample(folder: Path, sample: str) -> None:
    manifest = folder / "job.yaml"
    manifest.write_text(manifest.read_text().replace("client: client:app", f"script: client.py\n    sample: {sample}"))


@pytest.mark.parametrize("ignore", [None, "", EARLIER_IGNORE_FILE, "*\n!*.py\n!config.yaml\n!scans\n"])
def test_data_stays_out_under_any_ignore_file(job: Path, ignore: str | None) -> None:
    write(job, *DATA, "config.yaml")
    if ignore is not None:
        (job / ".dockerignore").write_text(ignore)
    assert added_files(job) == {"config.yaml"}


def test_only_code_and_named_small_configuration_go_in(job: Path) -> None:
    code = {"lib/model.py", "lib/kernel.cu", "data/loader.py", "requirements-gpu.txt", "pyproject.toml"}
    configuration = {"config.json", "train_config.toml", "params.yaml", "lib/settings.ini", "configs/net/small.yaml"}
    write(job, *code, *configuration)
    write(job, "patients.json", "cohort.yaml", "configs/splits.json", "scans/1/config.json", "data/config.yaml")
    write(job, "dump.sql", "explore.ipynb", "notes.txt", ".venv/lib/a.py", "runs/first/a.py")
    write(job, "hparams.yaml", text="a" * (64 * 1024 + 1))
    assert added_files(job) == code | configuration


def test_the_build_lists_what_it_leaves_out(job: Path) -> None:
    write(job, *DATA, ".git/index", "__pycache__/client.pyc")
    listed, how, datasets = left_out.describe(select(job))
    assert listed.endswith(": cohort.npz, cohort.pkl, job.yaml, notes.jsonl, scans/, simulation.yaml, ward.sqlite")
    assert "!FILE or !FOLDER/** to .dockerignore" in how
    assert datasets.endswith(": data/examples-1.csv, data/examples-2.csv, data/examples-3.csv")


@pytest.mark.parametrize("start", ["", "*\n!*.py\n"])
@pytest.mark.parametrize(
    ("name", "error", "line"),
    [
        ("lib/words.txt", "FileNotFoundError: [Errno 2] No such file: '/app/lib/words.txt'", "!lib/words.txt"),
        ("lib/words.txt", "words.txt not found.", "!lib/words.txt"),
        ("tokenizer/vocab.txt", "OSError: tokenizer is not a local folder: './tokenizer'", "!tokenizer/**"),
        ("fast.cpython-313.so", "ModuleNotFoundError: No module named 'fast'", "!fast.cpython-313.so"),
        ("a [1].bin", "No such file: 'a [1].bin'", "!a ?1?.bin"),
    ],
)
def test_the_advised_line_lets_the_file_in(job: Path, start: str, name: str, error: str, line: str) -> None:
    write(job, name, *DATA)
    write(job, ".dockerignore", text=start + "!lib/*.py\n")
    assert left_out.advise_on_error(select(job), error).endswith(f"add the line {line} to .dockerignore")
    write(job, ".dockerignore", text=line)
    assert added_files(job) == {name}


def test_a_dataset_gets_no_line_as_advice(job: Path) -> None:
    write(job, "data/other.csv")
    advice = left_out.advise_on_error(select(job), "No such file: 'data/examples-1.csv'")
    assert "spec.app.sample" in advice
    assert "!" not in advice
    assert left_out.advise_on_error(select(job), "the data has no rows") == ""


def test_a_copy_includes_a_file_but_not_a_folder(job: Path) -> None:
    write(job, "words.txt", "assets/a.png", "assets/b.png")
    (job / "Containerfile").write_text("FROM base\nCOPY words.txt assets /app/\n")
    assert added_files(job) == {"words.txt"}
    assert left_out.advise_on_copy(select(job)).endswith("add the line !assets/** to .dockerignore")


def test_nothing_lets_a_dataset_in(job: Path) -> None:
    datasets = {"a": "config.json", "b": f"{job}/corpus", "c": "link", "d-{client}": "parts/../parts/{client}.npz"}
    (job / "simulation.yaml").write_text(json.dumps({"data": datasets}))
    names = ("config.json", "corpus/code.py", "target/1.png", "parts/7.npz", "examples-1/1.png")
    write(job, *names, "examples-1/loader.py")
    (job / "link").symlink_to("target")
    os.link(job / "config.json", job / "params.json")
    write(job, ".dockerignore", text="".join(f"!{name}\n" for name in names))
    write(job, "Containerfile", text="COPY config.json /opt/\n")
    write(job, "job.yaml", text="  model: {initial: {from: Checkpoint, uri: parts/7.npz}}\n")
    assert added_files(job) == {"examples-1/loader.py"}, "a package may be named like a dataset of the manifest"
    set_sample(job, "target")
    assert added_files(job) == {"examples-1/loader.py", "target/1.png"}


@pytest.mark.parametrize("text", ["data: [", "data: [a.npz]", "data: {a: [b]}"])
def test_unknown_datasets_stop_the_build(job: Path, text: str) -> None:
    (job / "simulation.yaml").write_text(text)
    with pytest.raises((CliError, JobError), match=r"simulation\.yaml"):
        select(job)


def test_links_are_never_followed(job: Path, tmp_path: Path) -> None:
    write(tmp_path, "outside/code.py", "outside/rows.csv")
    write(job, "lib/model.py", "cohort.npz", "pins/cpu.txt")
    links = {"shared": "../outside", "alias": "lib", "rows.py": "cohort.npz", "requirements.txt": "pins/cpu.txt"}
    for name, target in links.items():
        (job / name).symlink_to(target)
    assert added_files(job) == {"lib/model.py", "alias", "rows.py", "requirements.txt", "pins/cpu.txt"}
    with workspace.copy_selection(select(job)) as (_, copy):
        assert not (copy / "rows.py").exists()
    set_sample(job, "shared/rows.csv")
    with pytest.raises(CliError, match="replace the link"):
        select(job)


@pytest.mark.parametrize("uri", ["base", "/app/base/", "base/model.safetensors.index.json"])
def test_the_initial_model_goes_in_with_its_shards_and_tokenizer(job: Path, uri: str) -> None:
    model = {"base/model-1.safetensors", "base/model.safetensors.index.json"}
    tokenizer = {"base/config.json", "base/tokenizer_config.json", "base/tokenizer.json", "base/vocab.txt"}
    write(job, *model, *tokenizer, text='{"weight_map": {"weight": "model-1.safetensors"}}')
    write(job, "base/predictions.json")
    write(job, "job.yaml", text=f"  model: {{initial: {{from: Checkpoint, uri: {uri}}}}}\n")
    assert added_files(job) == (model if uri.endswith(".json") else model | tokenizer)


def test_an_empty_folder_for_outputs_goes_in(job: Path) -> None:
    write(job, "outputs/.gitkeep", "scans/p001/1.dcm")
    (job / "scans/p002").mkdir()
    assert select(job).empty_folders == [Path("outputs")]


@pytest.mark.parametrize("encoding", ["utf-16", "cp1252"])
def test_an_ignore_file_in_another_encoding_is_refused(job: Path, encoding: str) -> None:
    (job / ".dockerignore").write_text("schlüssel.py\n", encoding)
    with pytest.raises(CliError, match="save it as UTF-8"):
        select(job)


def test_an_earlier_ignore_file_is_not_rewritten(job: Path) -> None:
    (job / ".dockerignore").write_text(EARLIER_IGNORE_FILE)
    recipe.write(job)
    assert (job / ".dockerignore").read_text() == EARLIER_IGNORE_FILE


def test_a_build_opens_no_file_that_stays_out(job: Path, tmp_path: Path) -> None:
    """An audit hook cannot be removed, so the build has a process of its own. Its builder is a stand-in."""
    write(job, *DATA, "patients.csv", "patients.json", "secret.key", ".git/index")
    (job / "rows.py").symlink_to("cohort.npz")
    write(tmp_path, "docker", text=f"#!/bin/sh\necho amd64 sha256:{64 * 'a'}\n")
    (tmp_path / "docker").chmod(0o755)
    script = """
import os, sys
from umbel.cli.main import run
sys.addaudithook(lambda event, args: event == "open" and print(os.path.realpath(str(args[0]))))
sys.exit(run(["build", sys.argv[1], "--push=a.example/b", "--base=base", "--no-check"]))
"""
    environment = os.environ | {"PATH": str(tmp_path), "XDG_CACHE_HOME": str(tmp_path / "cache")}
    printed = subprocess.check_output([sys.executable, "-c", script, job], env=environment, text=True)
    opened = {Path(line) for line in printed.splitlines() if line.startswith(f"{job}/") and Path(line).is_file()}
    settings = {"job.yaml", "simulation.yaml", ".dockerignore"}
    assert {path.name for path in opened} == {"client.py", "Containerfile", *settings}


@pytest.mark.parametrize("template", sorted(path.name for path in SOURCES.iterdir() if path.is_dir()))
def test_a_template_gets_all_but_its_datasets(tmp_path: Path, template: str) -> None:
    folder = tmp_path / "job"
    assert run(["new", str(folder), f"--template={template}"]) == 0
    files = {path.relative_to(folder) for path in folder.rglob("*") if path.is_file()}
    local = ("data", "job.yaml", "simulation.yaml", ".dockerignore")
    assert set(select(folder).files) == {path for path in files if path.parts[0] not in local}


@pytest.mark.parametrize(
    "manifest", sorted(ROOT.glob("examples/**/job.yaml")), ids=lambda path: str(path.parent.relative_to(ROOT))
)
def test_an_example_gets_all_but_its_manifests(manifest: Path) -> None:
    selection = select(manifest.parent)
    assert set(selection.files) >= {path.relative_to(manifest.parent) for path in manifest.parent.rglob("*.py")}
    assert selection.datasets == []
    if manifest.parent.name != "c-client":  # which is a device's program, and has no image
        lacking = {path.suffix for path in selection.left_out if path.name not in ("__pycache__", "runs")}
        assert lacking == {".yaml"}
