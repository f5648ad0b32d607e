"""`umbel new` takes the names that a job may have, and writes what its guides show."""

import re
from pathlib import Path

import pytest

from umbel.cli.main import run
from umbel.job import load


@pytest.mark.parametrize("name", ["a", "my-job", "2024", "no", "x" * 40])
def test_its_job_can_be_read(tmp_path: Path, name: str) -> None:
    assert run(["new", str(tmp_path / name)]) == 0
    assert load(tmp_path / name / "job.yaml").metadata.name == name


@pytest.mark.parametrize("name", ["x" * 41, "My-job", "-a", "a b", "über", "a\n"])
def test_a_name_that_no_job_may_have(tmp_path: Path, capsys: pytest.CaptureFixture[str], name: str) -> None:
    assert run(["new", str(tmp_path / name)]) == 2
    assert "is not a valid job name: use at most 40 lower-case letters" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("template", "page"),
    [
        ("transformers", "hugging-face"),
        ("trl", "language-models"),
        ("lightning", "lightning"),
        ("monai", "medical-images"),
        ("detection", "detection"),
    ],
)
def test_a_guide_begins_with_its_templates_script(tmp_path: Path, template: str, page: str) -> None:
    assert run(["new", str(tmp_path / "job"), "--template", template]) == 0
    guide = (Path(__file__).parents[3] / f"docs/train/{page}.md").read_text("utf-8")
    assert (
        guide.partition("```python\n")[2].partition("```")[0]
        == (tmp_path / "job/train.py").read_text().partition("\n\n")[2]
    )


def test_an_existing_folder_keeps_its_files(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    folder = tmp_path / "My Study_2"
    folder.mkdir()
    (folder / "train.py").write_text("mine")
    assert run(["new", str(folder)]) == 2
    assert "already contains train.py" in capsys.readouterr().err
    assert [path.name for path in folder.iterdir()] == ["train.py"]
    assert run(["new", str(folder), "--template=numpy"]) == 0
    assert f"umbel run '{folder}/job.yaml'" in capsys.readouterr().out
    assert load(folder / "job.yaml").metadata.name == "my-study-2"
    assert (folder / "train.py").read_text() == "mine"


def test_a_script_gets_only_a_manifest(tmp_path: Path) -> None:
    script = tmp_path / "fit.py"
    assert run(["new", "--script", str(script)]) == 2
    script.write_bytes(b"\xff is no Python")
    assert run(["new", "--script", str(script)]) == 0
    assert sorted(path.name for path in tmp_path.iterdir()) == ["fit.py", "job.yaml"]
    assert load(tmp_path / "job.yaml").spec.app.script == "fit.py"
    (tmp_path / "job.yaml").write_text("mine")
    assert run(["new", "--script", str(script)]) == 2
    assert (tmp_path / "job.yaml").read_text() == "mine"


@pytest.mark.parametrize(
    ("data", "said"),
    [
        ("{examples-1: gone.csv}", "simulation.yaml: data.*no such file"),
        ("{ward: sample.csv}", "named 'ward'"),
        ("[a]", "expected one path per dataset"),
    ],
)
def test_wrong_declared_paths(tmp_path: Path, capsys: pytest.CaptureFixture[str], data: str, said: str) -> None:
    job = tmp_path / "job"
    assert run(["new", str(job), "--template", "torch"]) == 0
    (job / "simulation.yaml").write_text(f"data: {data}")
    assert run(["run", str(job), "--out", str(tmp_path / "run")]) == 2
    assert re.search(said, capsys.readouterr().err)
    assert not (tmp_path / "run").exists()
