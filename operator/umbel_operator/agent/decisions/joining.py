"""A silo's membership of a hub: what the agent stores, and when a join bundle is used. Pure."""

import json
from dataclasses import asdict, dataclass, replace

from umbel.errors import UmbelError
from umbel_operator.agent.values.identity import load_key, new_key
from umbel_operator.api import joining
from umbel_operator.api.joining import Bundle
from umbel_operator.tunnel.dial import Entrance


class JoinError(UmbelError):
    """Raised when the agent cannot join its hub.

    The message is one line that says what is wrong and what would be right.

    Attributes:
        temporary: Whether a later attempt may succeed.
    """

    def __init__(self, message: str, *, temporary: bool = False) -> None:
        super().__init__(message)
        self.temporary = temporary


class Removed(JoinError):
    """The hub has said that this agent no longer represents the silo."""


class AlreadyRemoved(JoinError):
    """The agent knows that the silo was removed from the hub, and has no new bundle."""


@dataclass(frozen=True, slots=True)
class HubMembership:
    """The credentials that an agent stores when it joins a hub.

    Attributes:
        key: The private key in PEM format. It never leaves the silo.
        token_hash: The hash of the bundle's token, which is used only once.
        certificate: Empty until the hub has admitted the agent.
        kubeconfig: Empty until the hub has admitted the agent.
    """

    silo: str
    url: str
    trust_domain: str
    authorities: str
    key: str
    token_hash: str
    certificate: str = ""
    kubeconfig: str = ""
    removed: bool = False

    @property
    def joined(self) -> bool:
        return bool(self.kubeconfig) and not self.removed

    def entrance(self) -> Entrance | None:
        """Returns None if the silo reaches the hub directly."""
        if not joining.is_entrance(self.url):
            return None
        return Entrance(self.url, self.authorities, self.silo, load_key(self.key.encode()) if self.joined else None)

    def text(self) -> str:
        return json.dumps(asdict(self), indent=1)

    def given(self, certificate: str, authorities: str, kubeconfig: str) -> HubMembership:
        return replace(self, certificate=certificate, authorities=authorities, kubeconfig=kubeconfig)

    def left(self) -> HubMembership:
        """Returns the membership without any credential that could be used at the hub."""
        return replace(self, key="", certificate="", kubeconfig="", removed=True)


def read(text: str, where: str) -> HubMembership:
    """Parses a stored membership.

    Raises:
        JoinError: If the text is not a membership.
    """
    try:
        return HubMembership(**json.loads(text))
    except ValueError, TypeError, RecursionError:
        raise JoinError(f"{where}: not a valid membership record; remove it, and join with a new bundle") from None


def another_hub(stored: HubMembership, bundle: Bundle, where: str) -> str | None:
    """Returns an error message if the bundle is from a different hub than the silo has joined.

    Args:
        where: The place where the membership is stored.
    """
    if (stored.url, stored.trust_domain) == (bundle.url, bundle.trust_domain):
        return None
    return (
        f"this silo has joined the hub at {stored.url} ({stored.trust_domain}), so the bundle of the hub at "
        f"{bundle.url} ({bundle.trust_domain}) is not used; to switch hubs, remove {where}, and restart the agent"
    )


def may_replace(stored: HubMembership, bundle: Bundle) -> bool:
    """Whether the bundle is another invitation of this silo by the same hub, which may have got a new address or a new
    CA. Only the hub knows whether it is a newer one."""
    same_hub = stored.url == bundle.url or stored.authorities == bundle.authorities
    same_silo = (stored.silo, stored.trust_domain) == (bundle.silo, bundle.trust_domain)
    return same_hub and same_silo and stored.token_hash != joining.hashed(bundle.token)


def decide(stored: HubMembership | None, bundle: Bundle | None, silo: str | None) -> HubMembership:
    """Returns the membership to go on with. If it has not `joined`, the agent has to join with the bundle. ``silo``:
    the name in the site file, None without one. Raises JoinError.

    An agent that has joined goes on as it is, until the hub has accepted another bundle: see `rejoining`.
    """
    for source, what in ((stored, "this agent has joined"), (bundle, "the bundle is")):
        if source is not None and silo is not None and source.silo != silo:
            raise JoinError(
                f"{what} for silo {source.silo}, but the site file is for silo {silo}; both must be for the same silo"
            )
    if stored is not None and stored.joined:
        return stored
    if bundle is None:
        if stored is not None and stored.removed:
            raise AlreadyRemoved(
                f"another agent has replaced this one, or silo {stored.silo} was removed from the hub; "
                "to take part again, join with a new bundle"
            )
        raise JoinError("this silo has not joined: run `umbel agent join BUNDLE`, or specify the bundle with --join")
    token_hash = joining.hashed(bundle.token)
    if stored is not None and stored.token_hash == token_hash:
        if stored.removed:
            raise AlreadyRemoved(
                f"another agent has replaced this one, or silo {stored.silo} was removed from the hub, and this "
                "bundle has already been used; ask for a new bundle"
            )
        return stored  # the answer was lost, and the hub knows the key
    return HubMembership(
        silo=bundle.silo,
        url=bundle.url,
        trust_domain=bundle.trust_domain,
        authorities=bundle.authorities,
        key=new_key().decode(),
        token_hash=token_hash,
    )
