"""Where the release workflow publishes. The step's script runs in bash, with the variables that GitHub would set."""

import os
import subprocess
from pathlib import Path

import pytest
import yaml

WORKFLOW = Path(__file__).parents[2] / ".github/workflows/release.yaml"


@pytest.mark.parametrize(
    ("override", "has_login", "registry"),
    [
        ("", "false", "ghcr.io/example-org"),
        ("ghcr.io/example-org/fl", "false", "ghcr.io/example-org/fl"),
        ("registry.example.org/fl", "true", "registry.example.org/fl"),
        ("registry.example.org/fl", "false", None),
    ],
)
def test_the_choice_of_the_registry(override: str, has_login: str, registry: str | None, tmp_path: Path) -> None:
    steps = yaml.safe_load(WORKFLOW.read_text())["jobs"]["publish"]["steps"]
    (script,) = (step["run"] for step in steps if step.get("name") == "Choose the registry")
    exported = tmp_path / "environment"
    variables = {"OVERRIDE": override, "HAS_LOGIN": has_login, "GITHUB_REPOSITORY_OWNER": "Example-Org"}
    environment = os.environ | variables | {"GITHUB_ENV": str(exported)}
    done = subprocess.run(["bash", "-ec", script], env=environment, capture_output=True, text=True)
    if registry:
        assert (done.returncode, exported.read_text()) == (0, f"REGISTRY={registry}\n")
    else:
        assert (done.returncode, exported.exists()) == (1, False)
        assert "set the secrets REGISTRY_USER and REGISTRY_PASSWORD" in done.stderr
