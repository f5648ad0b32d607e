"""What `umbel submit` decides before it calls a hub. The hub and the builder are mocks, which only note their calls."""

from pathlib import Path
from unittest.mock import Mock

import pytest
from commands import umbel

from umbel import Job
from umbel.cli import submit
from umbel.errors import CliError

DIGEST = f"sha256:{'1' * 64}"
PINNED = f"registry.example.org:5000/fl/study@{DIGEST}"


@pytest.fixture
def build(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Mock:
    """The command ends where it would create the job."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(submit, "connect", lambda *_: Mock(start=Mock(side_effect=CliError("at the hub"))))
    monkeypatch.setattr(submit, "build_image", made := Mock(return_value=PINNED))
    return made


def write_job(image: str = "", recipe: str = "") -> None:
    Path("job.yaml").write_text(Job("client:app", name="study", **({"image": image} if image else {})).yaml())
    if recipe:
        Path(recipe).write_text("FROM scratch\n")


@pytest.mark.parametrize(
    ("image", "recipe", "options", "repository"),
    [
        ("", "", ["--push=registry.example.org/other"], "registry.example.org/other"),
        (PINNED, "Containerfile", ["--push=registry.example.org/other"], "registry.example.org/other"),
        (PINNED, "Containerfile", [], "registry.example.org:5000/fl/study"),
        (f"registry.example.org/study:1@{DIGEST}", "Dockerfile", [], "registry.example.org/study"),
        ("registry.example.org:5000/study", "Dockerfile", [], "registry.example.org:5000/study"),
        (PINNED, "Containerfile", ["--no-build"], None),
        (PINNED, "", [], None),
    ],
)
def test_where_an_image_is_pushed(build: Mock, image: str, recipe: str, options: list[str], repository: str) -> None:
    write_job(image, recipe)
    said = umbel("submit", ".", *options, fails=True)
    assert said.endswith("at the hub\n")
    assert [call.args[1].push for call in build.call_args_list] == ([repository] if repository else [])
    assert (f"to push it to {repository}\n" in said) == bool(repository)
    assert "series" not in said
    assert list(Path("runs").iterdir()) == []


@pytest.mark.parametrize(
    ("image", "words", "fault"),
    [
        (
            "",
            ["."],
            "spec.app.image: is missing, and a hub runs only images; build it with `umbel submit job.yaml --push",
        ),
        ("", [".", "--no-build"], "spec.app.image: is missing"),
        (PINNED, [".", "--no-build", "--push=a/b"], "--no-build builds nothing; omit --push"),
        (PINNED, [".", "--plain-http"], "without --push, nothing is built here; omit --plain-http"),
        (PINNED, [".", "--push=a/b", "--out=."], ". is not an empty directory"),
        (PINNED, [".", "--resume=run", "--replace"], "--resume DIR already specifies the job; omit JOB, --replace"),
        (PINNED, ["--resume=."], "is not a run directory"),
        (PINNED, [], "specify a manifest"),
    ],
)
def test_bad_input_is_refused_before_the_build(build: Mock, image: str, words: list[str], fault: str) -> None:
    write_job(image)
    assert fault in umbel("submit", *words, fails=True)
    build.assert_not_called()


def test_a_base_from_the_environment_is_no_reason_to_refuse(build: Mock, monkeypatch: pytest.MonkeyPatch) -> None:
    write_job(PINNED)
    monkeypatch.setenv("UMBEL_BASE_IMAGE", "registry.example.org/umbel-client:1")
    assert umbel("submit", ".", "--no-build", fails=True) == "umbel: at the hub\n"


def test_a_job_that_continues_from_itself_is_refused_before_the_build(build: Mock) -> None:
    write_job(PINNED, "Containerfile")
    Path("job.yaml").write_text(Path("job.yaml").read_text() + "  continueFrom: study\n")
    assert "spec.continueFrom: names this job itself" in umbel("submit", ".", "--replace", fails=True)
    build.assert_not_called()


def test_a_second_manifest_is_pointed_to_the_folders_repository(build: Mock) -> None:
    Path("test.yaml").write_text(Job("client:app", name="study-test").yaml())
    Path("energy.yaml").write_text("not: a job")
    assert "--push REGISTRY/study-test`" in umbel("submit", "test.yaml", fails=True)
    write_job(PINNED)
    assert "test.yaml --push registry.example.org:5000/fl/study`" in umbel("submit", "test.yaml", fails=True)
