"""Manifests for the page of a job that does not exist yet."""

import json
from pathlib import Path
from typing import Any

from unit.operator.agent.silo import IMAGE


def manifest(folder: Path, **spec: Any) -> Path:
    silos = [{"name": name, "dataset": "named"} for name in ("hospital-a", "b", "c")]
    whole = {"app": {"image": IMAGE, "client": "ct.client:app"}, "silos": silos, **spec}
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "digits"}, "spec": whole}
    (folder / "job.yaml").write_text(json.dumps(job))
    return folder / "job.yaml"
