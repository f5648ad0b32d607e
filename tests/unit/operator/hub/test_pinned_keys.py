"""Which key the operator tells a server to admit for a silo."""

import hashlib
import subprocess
from dataclasses import replace

import pytest

from umbel.wire import pki
from umbel_operator.hub.ca.hub_ca import HubCA
from umbel_operator.hub.planning.plan import InstructServer
from umbel_operator.hub.reconcile import reconcile

from .world import SETTINGS, started


@pytest.mark.system
def test_only_the_key_of_the_present_request_is_pinned() -> None:
    world, authority = started(), HubCA(pki.Authority.generate(), SETTINGS)
    world.silo("hospital-a", invited=True)
    ((name, client),) = (it for it in world.clients.items() if it[1]["spec"]["silo"] == "hospital-a")

    def pins(request: bytes) -> dict[str, str]:
        client["status"]["certificateRequest"] = request.decode()
        signed, faults = authority.certificates(world.clients, world.now)
        client["spec"]["certificate"] = signed[name]
        observed = replace(world.observed(), certificates=signed, request_faults=faults)
        (sent,) = (
            a for a in reconcile(world.obj, observed, SETTINGS, world.now).actions if isinstance(a, InstructServer)
        )
        return dict(sent.instructions.keys)

    for request, key in (pki.new_request(), pki.new_request()):
        public = subprocess.check_output(["openssl", "pkey", "-pubout", "-outform", "DER"], input=key)
        assert pins(request) == {"hospital-a": hashlib.sha256(public).hexdigest()}
        assert pins(b"") == pins(b"no request") == {"hospital-a": ""}, "although the certificate is still there"
