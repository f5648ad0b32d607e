"""The certificates of one job's FederatedClients, signed by the hub's CA when a silo asks for one."""

from collections.abc import Mapping

from umbel.wire import pki
from umbel_operator.hub.ca.hub_ca import HubCA
from umbel_operator.hub.observed import Object
from umbel_operator.service import logs


class ClientCertificates:
    """The certificates that the hub signs for the silos of one job.

    Attributes:
        expiries: When the certificates of the last ``update`` expire, in Unix time.
    """

    def __init__(self) -> None:
        self.expiries: list[float] = []
        self._read = 0  # hash of the certificates that `expiries` was read from
        self._faults: dict[str, str] = {}

    def update(self, ca: HubCA, clients: Mapping[str, Object], now: float) -> tuple[dict[str, str], dict[str, str]]:
        """Returns the certificate that each client is to have, and why requests were refused, both by the client's
        name. Logs each refusal once."""
        certificates, faults = ca.certificates(clients, now)
        read = hash(frozenset(certificates.items()))
        if read != self._read:
            self._read = read
            self.expiries = [pki.expiry(pem.encode()) for pem in certificates.values()]
        for name, fault in faults.items() - self._faults.items():
            logs.warning("a certificate request was refused", client=name, error=fault)
        self._faults = faults
        return certificates, faults
