"""Issues the certificates of a run: for the server, the silos, and `umbel run` itself, which reads ``/status``."""

from collections.abc import Sequence
from dataclasses import dataclass

from umbel.common import files
from umbel.runner.directory import RunDirectory
from umbel.wire import pki
from umbel.wire.credentials import Credentials


@dataclass(frozen=True, slots=True)
class Identities:
    """The certificates of one run. Their CA is used for this run only."""

    run: RunDirectory
    namespace: str
    job: str
    silos: Sequence[str]

    @property
    def server_name(self) -> str:
        return pki.server_name(self.job, self.namespace)

    @property
    def observer(self) -> str:
        return pki.observer_id(pki.TRUST_DOMAIN)

    @property
    def observer_credentials(self) -> Credentials:
        tls = self.run.observer
        return Credentials(tls / "tls.crt", tls / "tls.key", tls / "ca.crt")

    def issue(self) -> float:
        """Issue all certificates. Returns the Unix time at which they must be renewed."""
        directory = self.run.ca
        # If a run was killed between writing the two files, there is only one, and no certificate yet.
        known = files.exists(directory / "ca.key") and files.exists(directory / "ca.crt")
        ca = pki.Authority.load(directory) if known else pki.Authority.create(directory)
        server = pki.server_id(pki.TRUST_DOMAIN, self.namespace, self.job)
        ca.issue(self.run.server_tls, server, [self.server_name])
        for silo in self.silos:
            # Nothing renews the certificate in a bundle, so it lasts as long as the CA.
            hours = 24 * pki.AUTHORITY_DAYS if silo in self.run.facts.remote else pki.CERTIFICATE_HOURS
            ca.issue(self.run.silo(silo) / "tls", pki.silo_id(pki.TRUST_DOMAIN, silo), hours=hours)
        observer = ca.issue(self.run.observer, self.observer)
        return pki.renew_at(observer.certificate)
