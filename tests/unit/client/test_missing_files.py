"""Code that opens a file which the build has left out is told the line to add."""

import asyncio
import subprocess
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest

from umbel.common.contracts import image_files
from umbel.common.contracts.failure_report import Failure, add_remedy

from .fakes import Adding, FakeServer, member


@pytest.fixture
def app(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (folder := tmp_path / "app").mkdir()
    monkeypatch.setattr(image_files, "APP", folder)
    monkeypatch.syspath_prepend(folder)
    monkeypatch.chdir(folder)
    return folder


def explain(call: Callable[[], object]) -> tuple[str, str]:
    with pytest.raises(FileNotFoundError) as raised:
        call()
    return Failure.of(raised.value).code, add_remedy("", raised.value)


@pytest.mark.parametrize(
    "name", ["vocabulary/wörter[1].txt", "./vocabulary/wörter[1].txt", "{}/vocabulary/wörter[1].txt"]
)
def test_the_line_is_named(app: Path, name: str) -> None:
    code, text = explain(Path(name.format(app)).read_text)
    assert code == "FileNotInImage"
    assert "!vocabulary/wörter?1?.txt to .dockerignore" in text


def test_an_error_without_a_path_gets_general_advice(app: Path) -> None:
    code, text = explain(lambda: np.loadtxt("means.txt"))
    assert (code, "!FILE" in text) == ("", True)


def test_datasets_and_programs_get_no_advice(app: Path) -> None:
    assert explain((app.parent / "data/rows.csv").read_text) == ("", "")
    assert explain(Path("../rows.csv").read_text) == ("", "")
    assert explain(lambda: subprocess.run(["no-such-program"], check=True)) == ("", "")


def test_code_outside_an_image_gets_no_advice(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image_files, "APP", tmp_path)
    assert explain((tmp_path / "labels.json").read_text) == ("", "")


async def test_the_log_has_the_line_and_the_server_gets_only_the_code(app: Path, tmp_path: Path, caplog) -> None:
    class Reading(Adding):
        def fit(self, parameters, ctx):
            Path("labels.json").read_text()

    server = FakeServer({"w": np.zeros(3, np.float32)})
    running = asyncio.create_task(member(Reading(), server, tmp_path).run())
    session = await server.joined()
    session.say(server.task(1))
    decline = (await session.heard()).decline
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    assert decline.failure.code == "FileNotInImage"
    assert "add the line !labels.json to .dockerignore" in caplog.text
    assert b"labels" not in server.sent
