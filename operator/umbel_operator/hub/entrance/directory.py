"""What the entrance knows of the hub: the silos' keys, and where their jobs' servers are. Pure.

Watches feed it, so no caller causes a request to the API server, and open tunnels outlast a time without one.
"""

import contextlib

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from umbel.wire import address
from umbel_operator.api import names
from umbel_operator.hub.join import decisions
from umbel_operator.hub.observed import Object
from umbel_operator.tunnel import protocol

Address = tuple[str, int]


class Directory:
    """Tells the entrance a silo's key, and the address inside the hub to which a caller's tunnel may lead.

    Anyone may reach the join service, at ``join``. A silo that has proved who it is may also reach the API server, at
    ``api``, and the servers of its own jobs.
    """

    def __init__(self, join: Address, api: Address) -> None:
        self._join = join
        self._api = api
        self._silos: set[str] = set()
        self._keys: dict[str, ec.EllipticCurvePublicKey] = {}
        self._servers: dict[str, dict[str, tuple[str, Address]]] = {}  # by silo and FederatedClient

    def key(self, silo: str) -> ec.EllipticCurvePublicKey | None:
        """Returns the key of the agent that speaks for the silo; None if it has not joined, or was removed."""
        return self._keys.get(silo) if silo in self._silos else None

    def find(self, target: str, silo: str) -> Address | None:
        """Returns the target's address, or None if the caller may not reach it.

        Args:
            silo: The authenticated silo, or "" for an unauthenticated caller.
        """
        if target == protocol.JOIN:
            return self._join
        if not silo:
            return None
        return self._api if target == protocol.API else dict(self._servers.get(silo, {}).values()).get(target)

    def note(self, kind: str, obj: Object, *, gone: bool) -> str:
        """Takes over a Silo, the Secret of an invitation, or a FederatedClient. Returns the silo that it concerns."""
        meta = obj["metadata"]
        if kind == "Silo":
            (self._silos.discard if gone or "deletionTimestamp" in meta else self._silos.add)(meta["name"])
            return str(meta["name"])
        if not meta["namespace"].startswith(names.SILO_NAMESPACE):
            return ""
        silo: str = meta["namespace"].removeprefix(names.SILO_NAMESPACE)
        if kind == "Secret":
            self._note_key(silo, None if gone else obj)
        else:
            self._note_server(silo, meta["name"], None if gone else obj)
        return silo

    def _note_key(self, silo: str, secret: Object | None) -> None:
        self._keys.pop(silo, None)
        invitation = decisions.invitation(secret)
        if invitation is not None and invitation.key:
            key = load_pem_public_key(invitation.key.encode())
            if isinstance(key, ec.EllipticCurvePublicKey):
                self._keys[silo] = key

    def _note_server(self, silo: str, name: str, client: Object | None) -> None:
        """Records the server that a FederatedClient leads to, or forgets it if the client is gone.

        The address is the operator's annotation, and not the server's URL, which a job's author can choose.
        """
        servers = self._servers.setdefault(silo, {})
        servers.pop(name, None)
        if client is not None:
            with contextlib.suppress(KeyError, ValueError):
                inside = address.split(client["metadata"]["annotations"][names.SERVER_ADDRESS])
                servers[name] = client["spec"]["server"]["name"], inside
        if not servers:
            del self._servers[silo]
