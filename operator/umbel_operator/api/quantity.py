"""Compares Kubernetes quantities."""

from collections.abc import Mapping
from typing import Any

from umbel.manifest.fields.quantity import parse

__all__ = ["claim_bytes", "larger", "parse", "smaller"]


def larger(value: str, other: str | None) -> str:
    return value if other is None or parse(value) >= parse(other) else other


def smaller(value: str, other: str | None) -> str:
    return value if other is None or parse(value) <= parse(other) else other


def claim_bytes(claim: Mapping[str, Any]) -> int:
    """Returns the capacity of a PersistentVolumeClaim, or what it requests while it is not bound."""
    requested = claim.get("spec", {}).get("resources", {}).get("requests", {})
    return int(parse(((claim.get("status") or {}).get("capacity") or requested).get("storage", "0")))
