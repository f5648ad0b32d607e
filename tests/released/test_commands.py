"""Scripts call `umbel` with options of an earlier release: today's commands take them, with the same defaults."""

import shlex
from pathlib import Path

import click
import pytest
import yaml

from umbel.cli.main import umbel

from .releases import files


def command_of(words: list[str]) -> tuple[click.Command, list[str]]:
    """The command that a line calls, and the rest of the line."""
    command: click.Command = umbel
    while isinstance(command, click.Group):
        name, *words = words
        found = command.get_command(click.Context(command), name)
        assert found is not None, f"there is no command {name} any more"
        command = found
    return command, words


@files("commands.yaml")
def test_command_lines_are_taken(file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for entry in yaml.safe_load(file.read_text()):
        command, words = command_of(shlex.split(entry["line"]))
        make_files(words)
        # A command keeps the help option of its first context, so this one needs the settings of a real call.
        context = command.make_context(entry["line"], list(words), **umbel.context_settings)
        given = {option: parameter for parameter in command.params for option in parameter.opts}
        for option in (word for word in words if word.startswith("-")):
            assert context.params[str(given[option].name)], f"{entry['line']}: {option} has no effect"
        defaults = {option: given[option].get_default(context) for option in entry.get("defaults", {})}
        assert defaults == entry.get("defaults", {}), entry["line"]


def make_files(words: list[str]) -> None:
    """Some options want a file, or a folder, that is there."""
    for path in (Path(word) for word in words if "://" not in word and not word.startswith("-")):
        if str(path) + "/" in words:
            path.mkdir(exist_ok=True)
        elif path.suffix and "/" not in str(path) and ":" not in str(path):
            path.touch()
