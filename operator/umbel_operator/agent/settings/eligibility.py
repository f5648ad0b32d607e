"""The site file's section ``eligibility``. The agent only hands it to each client, which decides by it."""

from collections.abc import Iterator

from umbel.client.eligibility.rules import Rules
from umbel.manifest.errors import Fault


def arguments(rules: Rules | None) -> list[str]:
    """Returns the options of ``umbel client``."""
    if rules is None:
        return []
    return [f"--eligibility={rules.model_dump_json(by_alias=True, exclude_defaults=True)}"]


def unmeasurable(rules: Rules | None, *, own_network: bool, own_devices: bool) -> Iterator[Fault]:
    """Yields a fault for each rule that a client in a container cannot check, because it has its own network or
    devices."""
    if rules is None:
        return
    if own_devices and rules.idle_seconds is not None:
        yield Fault("eligibility.idleSeconds", "cannot be measured in a container", "remove it, or set maxLoad")
    if own_network and rules.unmetered_interfaces:
        yield Fault("eligibility.unmeteredInterfaces", "cannot be measured in a pod", "remove it")
