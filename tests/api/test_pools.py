"""The key that the devices of a pool share, from a real hub."""

import subprocess
from pathlib import Path

import pytest

from umbel.wire import pki

from .joining import Hub

pytestmark = pytest.mark.api


def test_the_key_of_a_pool_is_signed_by_the_hub(hub: Hub, tmp_path: Path) -> None:
    folder = tmp_path / "phones"
    said = hub.umbel("pool", "create", "phones", "-o", folder, "--days", 30)
    assert said.startswith(f"{folder}: the key of pool phones, until ")
    assert pki.owner(folder / "tls.crt") == ("pool", "phones")
    verify = ["openssl", "verify", "-purpose", "sslclient", "-CAfile", folder / "ca.crt", folder / "tls.crt"]
    assert subprocess.run(verify, capture_output=True).returncode == 0
    key = (folder / "tls.key").read_bytes()
    hub.umbel("pool", "create", "phones", "-o", folder)
    assert (folder / "tls.key").read_bytes() == key  # devices that have it need only the new certificate
    assert "is not a valid pool name" in hub.umbel("pool", "create", "My Phones", "-o", folder, fails=True)
