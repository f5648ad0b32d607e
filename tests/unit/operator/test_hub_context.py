"""The commands that the hub's chart runs in a pod also take one of kubectl's contexts."""

from __future__ import annotations

from pathlib import Path

import pytest

from umbel.cli import main
from umbel_operator import logs

KUBECONFIG = """
current-context: production
contexts: [{name: production, context: {cluster: production, user: admin}}]
clusters: [{name: production, cluster: {server: "https://127.0.0.1:1"}}]
users: [{name: admin, user: {token: abc}}]
"""


@pytest.mark.parametrize("command", ["run", "check", "uninstall --yes", "entrance --join 127.0.0.1:1"])
def test_a_context_that_does_not_exist_is_not_replaced_by_the_current_one(
    command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (kubeconfig := tmp_path / "config").write_text(KUBECONFIG)
    monkeypatch.setenv("KUBECONFIG", str(kubeconfig))
    monkeypatch.setattr(logs, "set_up", lambda: None)
    assert main.run(["hub", *command.split(), "--context", "trial"]) == 2
    said = capsys.readouterr().err
    assert str(kubeconfig) in said
    assert "trial" in said
