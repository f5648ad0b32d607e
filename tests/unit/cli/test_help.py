"""The command lists of ``umbel --help`` and of every group's help."""

import re
from collections.abc import Iterator

import click
import pytest

from umbel.cli import main


def groups(group: click.Group, *path: str) -> Iterator[tuple[tuple[str, ...], list[str]]]:
    """Yields the path of each group, with the names of its visible commands."""
    context = click.Context(group)
    commands = {name: group.get_command(context, name) for name in group.list_commands(context)}
    yield path, [name for name, command in commands.items() if command and not command.hidden]
    for name, command in commands.items():
        if isinstance(command, click.Group):
            yield from groups(command, *path, name)


def test_every_command_has_a_complete_summary_on_one_line_of_80_columns(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    found = dict(groups(main.umbel))
    assert {(), ("agent",), ("hub", "ca")} <= set(found)
    for path, names in found.items():
        assert main.run([*path, "--help"]) == 0
        text = capsys.readouterr().out
        rows = re.findall(r"^  ([a-z-]+)  +(.*)$", text.partition("Show this message and exit.")[2], re.MULTILINE)
        assert sorted(name for name, _ in rows) == sorted(names), path
        assert [row for row in rows if not re.fullmatch(r"[A-Z].*[^.]\.", row[1])] == [], path
        assert "Other commands:" not in text, path


def test_the_agents_commands_are_grouped_by_task(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["agent", "--help"]) == 0
    assert re.search(r"^Review and approve jobs:\n  pending ", capsys.readouterr().out, re.MULTILINE)
