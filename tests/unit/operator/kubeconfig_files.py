"""Writes kubeconfigs for tests."""

from pathlib import Path
from typing import Any

import yaml


def written(path: Path, user: Any = None, context: str = "c", **cluster: Any) -> Path:
    """Writes a kubeconfig with one context, whose cluster and user have the same name."""
    said = {
        "current-context": context,
        "clusters": [{"name": context, "cluster": {"server": f"https://{context}.example.org", **cluster}}],
        "users": [{"name": context, "user": user or {}}],
        "contexts": [{"name": context, "context": {"cluster": context, "user": context}}],
    }
    path.write_text(yaml.safe_dump(said))
    return path
