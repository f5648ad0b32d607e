"""Devices of a pool train with the server that a real hub starts for them."""

import pytest

from .two_clusters import PATIENCE, ROOT, Federation

pytestmark = pytest.mark.cluster
ROUNDS = {"total": 3, "updates": 3, "quorum": 3, "timeoutSeconds": 120}
DEVICES = ("device-1", "device-2", "device-3")


def test_devices_train_without_being_known_to_the_hub(federation: Federation) -> None:
    key = federation.folder / "phones"
    federation.umbel("pool", "create", "phones", "-o", key)
    pool = {"silos": [], "pool": {"name": "phones"}, "rounds": ROUNDS, "server__transports": ["http"]}
    small = {"minCohort": 3, "allowSmallCohort": True}
    with federation.job("devices", **pool, privacy=small) as job:
        url = job.until(lambda job: job.status.get("endpoint"), "an address")
        for number, device in enumerate(DEVICES, 1):
            options = {
                "--server": url,
                "--server-name": "devices.default.umbel.internal",
                "--tls": key,
                "--client": "client:app",
                "--path": ROOT / "examples/digits",
                "--dataset": f"digits-{number}-of-10",
                "--state": federation.folder / device,
            }
            federation.spawn(federation.hub, device, "client", *(word for pair in options.items() for word in pair))
        try:
            job.until_complete()
            codes = [federation.processes[device].wait(PATIENCE) for device in DEVICES]
            assert codes == [0, 0, 0], federation.log(DEVICES[0])
        finally:
            for device in DEVICES:
                federation.processes.pop(device).kill()
        assert job.clients() == {}
