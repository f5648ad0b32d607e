"""A client's own working directory, its secret variables, and a GPU that is not there."""

import subprocess
import sys
from pathlib import Path

import pytest

from umbel.client.environment import gpus, overlay, variables, workdir
from umbel.client.reporting import notices
from umbel.errors import CliError

IMAGES = overlay.MIRRORED_ENTRIES + 1
# An audit hook cannot be removed, so each script has a process. `native` writes past the hook, as torch.save does.
START = """
import os, shutil, sys
from pathlib import Path
from umbel.client.environment import workdir
workdir.enter(sys.argv[1])
def native(name): assert os.system(f"printf new > {name}") == 0
"""


@pytest.fixture
def source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    folder = tmp_path / "home/project"
    names = ("best.pt", "log.txt", "out/deep/last.ckpt", "../table.csv", *(f"data/cats/{n}.png" for n in range(IMAGES)))
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text("old")
    monkeypatch.setenv(workdir.SOURCE, str(folder))
    return folder


def run(state: Path, script: str) -> str:
    with workdir.provided(state, alone=True) as own:
        return subprocess.check_output([sys.executable, "-c", START + script, own], text=True).strip()


def content(folder: Path) -> dict[str, str]:
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.parametrize(
    ("expression", "value"),
    [
        ("[open(n).read() for n in ('best.pt', 'out/deep/last.ckpt', '../table.csv', 'data/cats/0.png')]", ["old"] * 4),
        ("len(list(Path('data').rglob('*.png')))", IMAGES),
        ("len(list(Path().rglob('*.png')))", IMAGES),
        ("len(list(Path().glob('**/*.png')))", IMAGES),
        ("sum(len(files) for _, _, files in os.walk('.'))", IMAGES + 3),
    ],
)
def test_relative_paths_are_read_and_nothing_is_left(source: Path, expression: str, value: object) -> None:
    state = source / "runs/state"
    assert run(state, f"print({expression})") == str(value)
    assert list(state.iterdir()) == []


@pytest.mark.parametrize(
    ("script", "written"),
    [
        ("native('new.pt'); native('best.pt')", {"new.pt": "new", "best.pt": "new"}),
        ("native('out/deep/last.ckpt')", {"out/deep/last.ckpt": "new"}),
        ("with open('log.txt', 'a') as f: f.write('er')", {"log.txt": "older"}),
        ("Path('data/cats/0.png').write_text('new')", {"data/cats/0.png": "new"}),
        ("os.makedirs('data', exist_ok=True); native('data/cache.pt')", {"data/cache.pt": "new"}),
        ("os.remove('data/cats/1.png'); shutil.rmtree('out'); shutil.rmtree('data')", {}),
    ],
)
def test_writes_stay_with_the_client(source: Path, tmp_path: Path, script: str, written: dict[str, str]) -> None:
    before = content(source)
    run(tmp_path / "state", script)
    assert content(source) == before
    assert content(tmp_path / "state/umbel-work") == written


def test_a_restarted_client_finds_its_files_and_another_silo_does_not(source: Path, tmp_path: Path) -> None:
    run(tmp_path / "a", "native('best.pt'); Path('data/index').touch()")
    read = "print(open('best.pt').read(), *sorted(os.listdir('data')))"
    assert [run(tmp_path / silo, read) for silo in "ab"] == ["new cats index", "old cats"]


def test_a_checkpoint_that_stays_shared_is_named(source: Path, tmp_path: Path) -> None:
    with (source / "huge.pt").open("wb") as sparse:
        sparse.truncate(overlay.COPIED_BYTES + 1)
    run(tmp_path / "state", "")
    (notice,), _ = notices.read(tmp_path / "state")
    assert "huge.pt is too large to be copied" in notice.text


def test_a_client_that_is_started_by_hand_stays_in_its_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert run(tmp_path / "state", "print(os.getcwd())") == str(Path.cwd())


def test_secret_variables(tmp_path: Path) -> None:
    (tmp_path / "password").write_text(" p$a'ss\n")
    assert variables.from_files([f"PGPASSWORD={tmp_path}/password"]) == {"PGPASSWORD": " p$a'ss"}
    for wrong in ("PGPASSWORD=hunter2", "hunter2"):
        with pytest.raises(CliError, match="--secret-env") as error:
            variables.from_files([wrong])
        assert "hunter2" not in str(error.value)


def test_a_missing_gpu_is_reported_until_it_is_there(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The device is mocked, because the tests' machines have no GPU."""
    for requested, device, reported in (("", "cpu", False), ("1", "cpu", True), ("1", "cuda:0", False)):
        caplog.clear()
        monkeypatch.setenv(gpus.REQUESTED, requested)
        monkeypatch.setattr(gpus, "device", lambda _, device=device: device)
        gpus.check(tmp_path)
        assert (tmp_path / gpus.MISSING).exists() == ("none is visible" in caplog.text) == reported
