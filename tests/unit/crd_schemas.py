"""Reads the committed CustomResourceDefinitions."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import yaml

CRDS = Path(__file__).parents[2] / "crds"


def definition(name: str) -> dict[str, Any]:
    return yaml.load((CRDS / f"{name}.yaml").read_text("utf-8"), yaml.CSafeLoader)  # type: ignore[no-any-return]


def version(name: str) -> dict[str, Any]:
    (only,) = definition(name)["spec"]["versions"]
    return only  # type: ignore[no-any-return]


def crd_nodes(node: Mapping[str, Any], path: str) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yields every node of a CRD's schema with its path: ``spec.silos[].name``, ``spec.app.config.*``."""
    yield path, node
    for name, inner in node.get("properties", {}).items():
        yield from crd_nodes(inner, f"{path}.{name}".lstrip("."))
    if "items" in node:
        yield from crd_nodes(node["items"], f"{path}[]")
    if "additionalProperties" in node:
        yield from crd_nodes(node["additionalProperties"], f"{path}.*")


def schema(name: str) -> dict[str, Any]:
    return version(name)["schema"]["openAPIV3Schema"]  # type: ignore[no-any-return]
