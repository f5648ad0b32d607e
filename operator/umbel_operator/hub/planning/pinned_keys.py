"""Finds the key with which each invited silo may call a job's server. Pure.

It is the key of the certificate request in the silo's FederatedClient, which only an agent with a valid token can
write. A new invitation withdraws the request, and so revokes every certificate that the silo has had.
"""

from __future__ import annotations

from cryptography import x509

from umbel.common.pinned_keys import NO_KEY, fingerprint
from umbel_operator.hub.view import JobView


def pinned_keys(view: JobView) -> dict[str, str]:
    """Returns the fingerprints by silo."""
    return {silo: _pin(view, view.client(silo)) for silo in view.members if view.observed.silos[silo].invited}


def _pin(view: JobView, name: str) -> str:
    observed = view.observed
    requested = (observed.clients.get(name, {}).get("status") or {}).get("certificateRequest")
    if not requested or name in observed.request_faults or name not in observed.certificates:
        return NO_KEY
    # The hub has signed this certificate for the request. The request itself is the silo's text, and may be anything.
    return fingerprint(x509.load_pem_x509_certificate(observed.certificates[name].encode()).public_key())
