"""Builds the manifests of FederatedJobs. Each group of tests adds its own defaults."""

from collections.abc import Iterable
from typing import Any


def job_manifest(name: str, spec: dict[str, Any], **metadata: Any) -> dict[str, Any]:
    """Returns the manifest unchecked, so that it may be invalid.

    Its seed is 0, so that real silos give the same bits in every run. For a job without a seed, pass None.
    """
    spec = {name: value for name, value in ({"seed": 0} | spec).items() if (name, value) != ("seed", None)}
    return {
        "apiVersion": "umbel.dev/v1alpha1",
        "kind": "FederatedJob",
        "metadata": {"name": name, **metadata},
        "spec": spec,
    }


def silo_entries(names: Iterable[str], dataset: str) -> list[dict[str, Any]]:
    """Returns ``spec.silos``. In ``dataset``, ``{silo}`` stands for the silo's name."""
    return [{"name": name, "dataset": dataset.format(silo=name)} for name in names]
