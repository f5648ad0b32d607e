"""The command group: what it lists, what it imports, and how it reports errors."""

import asyncio
import os
import subprocess
import sys
from importlib import metadata

import click
import pytest
from needs import linux_only

from umbel.cli import main, streams
from umbel.common.contracts import exit_codes
from umbel.errors import CliError

BOOM = click.Command("boom", callback=lambda: None, help="Another package's command.")


@pytest.fixture
def plugged_in(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another package brings three commands: a good one, one that cannot be imported, one whose name is taken."""
    points = [
        metadata.EntryPoint("boom", f"{__name__}:BOOM", main.ENTRY_POINTS),
        metadata.EntryPoint("broken", "no.such.module:command", main.ENTRY_POINTS),
        metadata.EntryPoint("run", f"{__name__}:BOOM", main.ENTRY_POINTS),
    ]
    monkeypatch.setattr(metadata, "entry_points", lambda group: points if group == main.ENTRY_POINTS else [])
    monkeypatch.setitem(sys.modules, __name__, sys.modules.get(__name__) or sys.modules[BOOM.__module__])


def python(code: str) -> str:
    return subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout


def test_help_lists_every_command_and_imports_none(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["--help"]) == 0
    text = capsys.readouterr().out
    for name in ("new", "run", "server", "client", "report"):
        assert f"  {name} " in text
    loaded = python(
        "import sys; from umbel.cli.main import run; run(['--help']);"
        "heavy = ('numpy','grpc','aiohttp','kubernetes','pydantic','rich','umbel.cli.run');"
        "print([m for m in sys.modules if m in heavy])"
    )
    assert loaded.splitlines()[-1] == "[]"


def test_version(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["--version"]) == 0
    assert capsys.readouterr().out == f"umbel {metadata.version('umbel')}\n"


def test_an_unknown_command_is_one_error_with_exit_code_2(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["trian"]) == 2
    assert "No such command 'trian'" in capsys.readouterr().err


@pytest.mark.usefixtures("plugged_in")
def test_other_packages_add_commands(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["--help"]) == 0
    text = capsys.readouterr().out
    assert "Another package's command." in text.partition("Other commands:")[2]
    assert "Run the hub:" not in text, "a role without commands has no section"
    assert "command 'broken' cannot be loaded" in text
    assert main.run(["boom"]) == 0


@pytest.mark.usefixtures("plugged_in")
def test_a_built_in_name_cannot_be_taken() -> None:
    assert "run" not in main._plugged_in()


@pytest.mark.usefixtures("plugged_in")
def test_a_command_that_cannot_be_imported_is_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["broken"]) == 2
    assert capsys.readouterr().err == "umbel: command 'broken' cannot be loaded: No module named 'no'\n"


def raising(error: Exception) -> click.Command:
    def callback() -> None:
        raise error

    return click.Command("fails", callback=callback)


@pytest.mark.parametrize("where", main.USER_ERRORS)
def test_a_users_error_is_one_line_and_exit_code_2(
    where: tuple[str, str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    module, name = where
    kind = getattr(__import__(module, fromlist=[name]), name)
    text = "spec.seed: is -1; use 0 or more"
    subclass = type("Fault", (kind,), {"__init__": lambda _: None, "__str__": lambda _: text})
    monkeypatch.setattr(main, "_load", lambda *_: raising(subclass()))
    assert main.run(["run"]) == 2
    assert capsys.readouterr().err == "umbel: spec.seed: is -1; use 0 or more\n"


def test_a_fault_of_the_program_keeps_its_traceback_and_is_no_failed_job(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(main, "_load", lambda *_: raising(ZeroDivisionError("by nothing")))
    assert main.run(["server"]) == exit_codes.FAULT
    assert capsys.readouterr().err.endswith("ZeroDivisionError: by nothing\n")


def test_what_a_command_returns_is_the_exit_code(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(main, "_load", lambda *_: click.Command("run", callback=lambda: 130))
    assert main.run(["run"]) == 130


def test_a_command_line_error_is_a_cli_error() -> None:
    assert str(CliError("x: is wrong; write y")) == "x: is wrong; write y"


def test_a_terminal_that_lacks_a_character_shows_the_rest() -> None:
    command = [sys.executable, "-m", "umbel", "client", "--help"]
    done = subprocess.run(command, capture_output=True, env={**os.environ, "PYTHONIOENCODING": "latin-1"}, check=True)
    assert b"{?}" in done.stdout


@linux_only
def test_a_full_disk_is_one_line_and_worth_another_try() -> None:
    with open("/dev/full", "w") as full:
        command = [sys.executable, "-m", "umbel", "--version"]
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert done.returncode == exit_codes.UNUSABLE_DISK
    assert done.stderr == "umbel: No space left on device; free up disk space, then try again\n"


@pytest.mark.parametrize(("more", "needed"), [("sys", set()), ("umbel.client.privacy.masked_tasks", {"cryptography"})])
def test_a_client_over_grpc_starts_without_the_servers_libraries(more: str, needed: set[str]) -> None:
    code = f"import sys, umbel.cli.client, umbel.wire.grpc.transport, {more}; print(*sys.modules)"
    imported = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert "grpc" in imported
    assert {"aiohttp", "cryptography", "pydantic"} & set(imported) == needed


def test_the_operators_commands_say_how_to_get_them(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    names = metadata.distribution("umbel-operator").entry_points.select(group="umbel.commands").names
    assert "silo" in names
    monkeypatch.setattr(metadata, "entry_points", lambda group: [])
    for name in names:
        assert main.run([name, "--help"]) == 2
        assert "pip install ./operator" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("stream", "words", "statement"),
    [
        ("stdout", "--version", "pass"),
        ("stdout", "try", "click.echo('text')"),
        ("stdout", "try", "print('text that stays in the buffer')"),
        ("stdout", "try", "import rich; rich.print('text')"),
        ("stderr", "try", "click.echo('text', err=True)"),
        ("stderr", "try --unknown", "pass"),
    ],
)
def test_a_closed_pipe_is_exit_code_141(stream: str, words: str, statement: str) -> None:
    code = (
        "import click; from umbel.cli import main\n"
        f"def work(): {statement}\n"
        "main.Commands.get_command = lambda *_: click.Command('try', callback=work)\n"
        f"main.main({words.split()})"
    )
    reader, writer = os.pipe()
    os.close(reader)
    variables = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    with open(writer, "wb") as closed:
        stdout, stderr = (closed if name == stream else subprocess.PIPE for name in ("stdout", "stderr"))
        done = subprocess.run([sys.executable, "-c", code], stdout=stdout, stderr=stderr, env=variables, check=False)
    assert (done.returncode, done.stdout or done.stderr or b"") == (141, b"")


@pytest.mark.usefixtures("plugged_in")
def test_another_broken_pipe_is_a_fault_with_a_traceback(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb", buffering=0) as to_child:
        monkeypatch.setattr(BOOM, "callback", lambda: to_child.write(b"request"))
        assert main.run(["boom"]) == 70
    assert "BrokenPipeError" in capfd.readouterr().err


def test_a_stream_that_a_job_has_closed_holds_no_output(monkeypatch: pytest.MonkeyPatch) -> None:
    with open(os.devnull, "w", encoding="utf-8") as log:
        monkeypatch.setattr(sys, "stdout", log)
    assert not streams.discard_unread()


@pytest.mark.usefixtures("plugged_in")
@pytest.mark.parametrize("error", [KeyError("x"), asyncio.CancelledError(), BaseExceptionGroup("", [GeneratorExit()])])
def test_no_exception_passes_for_a_failed_job(error: BaseException, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail() -> None:
        raise error

    monkeypatch.setattr(BOOM, "callback", fail)
    assert main.run(["boom"]) == 70


@pytest.mark.usefixtures("plugged_in")
@pytest.mark.parametrize(("level", "code"), [("bogus", 2), ("debug", 0), ("", 0)])
def test_every_command_checks_the_log_level(level: str, code: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("UMBEL_LOG_LEVEL", level)
    assert main.run(["boom"]) == code
