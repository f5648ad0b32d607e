"""The commands that the hub's chart runs in a pod also take one of kubectl's contexts, and stay in it."""

import asyncio
import sys
from pathlib import Path
from types import SimpleNamespace

import click
import pytest

from umbel.cli import main
from umbel_operator.agent.join.credentials import HubCredentials
from umbel_operator.hub.uninstall import Uninstall
from umbel_operator.kube import Kube
from umbel_operator.service import logs

KUBECONFIG = """
current-context: production
contexts:
- {name: production, context: {cluster: production, user: admin}}
- {name: trial, context: {cluster: trial, user: admin}}
clusters:
- {name: production, cluster: {server: "https://127.0.0.1:1"}}
- {name: trial, cluster: {server: "https://127.0.0.1:2"}}
users: [{name: admin, user: {token: abc}}]
"""
SWITCHED = KUBECONFIG.replace("current-context: production", "current-context: trial")


@pytest.fixture
def kubeconfig(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (path := tmp_path / "config").write_text(KUBECONFIG)
    monkeypatch.setenv("KUBECONFIG", str(path))
    monkeypatch.setattr(logs, "set_up", lambda level=None: None)
    return path


@pytest.mark.parametrize("command", ["run", "check", "uninstall --yes", "entrance --join 127.0.0.1:1"])
def test_a_context_that_does_not_exist_is_not_replaced_by_the_current_one(
    command: str, kubeconfig: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(["hub", *command.split(), "--context", "tiral"]) == 2
    assert f"{kubeconfig}: has no context 'tiral'; choose one of 'production', 'trial'" in capsys.readouterr().err


def test_a_connection_takes_a_new_token_but_not_a_new_current_context(kubeconfig: Path) -> None:
    kube = Kube.from_kubeconfig(kubeconfig)
    kubeconfig.write_text(SWITCHED.replace("abc", "new"))
    assert (kube.access.server, kube.access.token) == ("https://127.0.0.1:1", "new")


def test_a_connection_stays_with_its_server_while_its_context_names_another(kubeconfig: Path) -> None:
    kube = Kube.from_kubeconfig(kubeconfig)
    kubeconfig.write_text(KUBECONFIG.replace("127.0.0.1:1", "127.0.0.1:2").replace("abc", "of the other"))
    assert (kube.access.server, kube.access.token) == ("https://127.0.0.1:1", "abc")
    kubeconfig.write_text(KUBECONFIG.replace("abc", "renewed"))
    assert (kube.access.server, kube.access.token) == ("https://127.0.0.1:1", "renewed")


@pytest.mark.parametrize(("context", "port"), [(None, 1), ("production", 1), ("trial", 2)])
def test_uninstall_deletes_only_from_the_hub_that_it_has_asked_about(
    context: str | None,
    port: int,
    kubeconfig: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """The current context changes while the question waits. No API server is called: its answers are mocked."""
    removed_from = []

    async def nothing(*_: object, **__: object) -> list[object]:
        return []

    async def removing(steps: Uninstall) -> None:
        removed_from.append(steps._kube.access.server)

    monkeypatch.setattr(Kube, "list", nothing)
    monkeypatch.setattr(Kube, "get", nothing)
    monkeypatch.setattr(Uninstall, "removing", removing)
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(isatty=lambda: True))
    monkeypatch.setattr(click, "confirm", lambda *_, **__: kubeconfig.write_text(SWITCHED))
    code = main.run(["hub", "uninstall", f"--context={context}" if context else f"--kubeconfig={kubeconfig}"])
    said = capsys.readouterr().err
    assert f"at https://127.0.0.1:{port}:" in said
    assert (code, removed_from) == ((0, [f"https://127.0.0.1:{port}"]) if context else (2, []))
    assert ("now points to https://127.0.0.1:2; nothing was deleted" in said) == (not context)


@pytest.mark.parametrize(
    ("command", "first_step"),
    [
        ("silo remove s1", "umbel_operator.cli.silo.active_jobs"),
        ("hub uninstall --yes --release umbel", "umbel_operator.kube.helm_release.reason_to_stay"),
    ],
)
def test_a_command_does_not_take_its_second_step_in_another_hub(
    command: str, first_step: str, kubeconfig: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """No API server is called: the first step is mocked."""

    async def switching(*_: object) -> None:
        await asyncio.to_thread(kubeconfig.write_text, SWITCHED)

    monkeypatch.setattr(first_step, switching)
    assert main.run([*command.split(), f"--kubeconfig={kubeconfig}"]) == 2
    assert "now points to https://127.0.0.1:2; nothing was deleted" in capsys.readouterr().err


def test_an_agent_takes_a_new_token_but_not_a_new_current_context(kubeconfig: Path) -> None:
    held = HubCredentials(kubeconfig)
    held.read()
    kubeconfig.write_text(SWITCHED.replace("abc", "new"))
    assert (held.read().server, held.read().token) == ("https://127.0.0.1:1", "new")
