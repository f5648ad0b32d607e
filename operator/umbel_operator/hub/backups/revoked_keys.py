"""Finds the keys in a backup that were revoked after it was made. Pure."""

from collections.abc import Iterable, Mapping
from pathlib import Path

from umbel.errors import CliError
from umbel_operator.hub.backups.content import HubBackup
from umbel_operator.hub.ca import rotation
from umbel_operator.hub.join import decisions
from umbel_operator.kube import Object


def find_revoked(
    backup: HubBackup, live: Mapping[str, Object], newer: Iterable[tuple[Path, HubBackup]]
) -> dict[str, str]:
    """Returns the evidence for each silo whose key in the backup is known to be revoked.

    Args:
        live: The hub's present invitations, by silo.
        newer: Later backups, which may be those of another hub.

    Raises:
        CliError: If the CA's own key was replaced.
    """
    revoked = dict.fromkeys(_invited_again(backup, live), "this hub has a newer invitation")
    for path, later in newer:
        has_same_ca = later.authority["data"][rotation.KEY] == backup.authority["data"][rotation.KEY]
        if later.hub == backup.hub:
            if not has_same_ca:
                raise CliError(f"the backup has a CA that was replaced later; restore {path} instead")
            for name in backup.invitations.keys() - later.silo_names:
                revoked.setdefault(name, f"{path} no longer has the silo")
        if has_same_ca:
            for name in _invited_again(backup, later.invitations):
                revoked.setdefault(name, f"{path} has a newer invitation")
    return revoked


def _invited_again(backup: HubBackup, later: Mapping[str, Object]) -> list[str]:
    tokens = {name: _token(secret) for name, secret in later.items()}
    return [name for name, secret in backup.invitations.items() if tokens.get(name) not in (None, _token(secret))]


def _token(secret: Object) -> str | None:
    invitation = decisions.invitation(secret)
    return invitation.token_hash if invitation else None
