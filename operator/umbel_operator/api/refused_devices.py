"""Names the devices for which silos may have refused a job. Pure.

A silo tells the hub only its reason, so the names come from the job's own manifest.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from umbel.common.contracts.gpu_resources import is_device
from umbel.status import reasons
from umbel.status.silos import SiloRow, join_names


def describe_refused_devices(job: Mapping[str, Any], rows: Iterable[SiloRow]) -> list[str]:
    """Returns a sentence for each set of devices that the job requests in silos with the reason DeviceNotAllowed."""
    spec = job.get("spec") or {}
    listed = {silo["name"]: silo for silo in spec.get("silos") or ()}
    silos_by_devices: dict[str, list[str]] = {}
    for row in rows:
        if row.reason == reasons.DEVICE_NOT_ALLOWED:
            resources = (listed.get(row.name) or spec.get("siloSelector") or {}).get("resources") or {}
            amounts = {**resources.get("requests", {}), **resources.get("limits", {})}
            devices = sorted(name for name, amount in amounts.items() if is_device(name) and str(amount) != "0")
            silos_by_devices.setdefault(join_names(devices) if devices else "", []).append(row.name)
    return [
        f"the job requests {devices} in {join_names(silos)}, where each device has to be in pods.ceilings"
        for devices, silos in silos_by_devices.items()
        if devices
    ]
