"""Pods as an outlet sees them."""

from typing import Any

from umbel_operator.api import names


def pod(job: str, ip: str, made: int = 1, phase: str = "Running") -> dict[str, Any]:
    labels = {names.JOB: job, names.JOB_NAMESPACE: "default"}
    status = {"phase": phase, "podIPs": [{"ip": ip}]}
    return {"metadata": {"creationTimestamp": f"2030-01-0{made}T00:00:00Z", "labels": labels}, "status": status}
