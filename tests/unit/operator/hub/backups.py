"""Backups of small hubs, for the tests of backups and restores."""

from base64 import b64encode

from umbel.wire import pki
from umbel_operator.api import joining
from umbel_operator.hub.backups.content import HubBackup
from umbel_operator.hub.ca import rotation
from umbel_operator.hub.join.decisions import JoinInvitation
from umbel_operator.kube import Object


def new_ca() -> Object:
    return rotation.new_secret_of(rotation.new_keys(), "hub")


def new_key() -> str:
    return joining.public_part(pki.Authority.generate().certificate.public_key())


CA = new_ca()
KEY = new_key()


def silo(name: str, **more: Object) -> Object:
    return {"apiVersion": "umbel.dev/v1alpha1", "kind": "Silo", "metadata": {"name": name}, "spec": {}, **more}


def invitation(name: str, token: str = "first", key: str = KEY) -> Object:
    data = {field: b64encode(text.encode()).decode() for field, text in JoinInvitation(token, 0, key).data().items()}
    metadata = {"name": "umbel-join", "namespace": f"umbel-silo-{name}"}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}


def backup(hour: int = 1, hub: str = "first", **fields: object) -> HubBackup:
    """Returns the backup of a hub that silo a has joined, unless ``fields`` say otherwise."""
    usual = {"authority": CA, "silos": [silo("a")], "invitations": {"a": invitation("a")}}
    empty = {"jobs": [], "clients": [], "volumes": []}
    head = {"kind": "HubBackup", "time": f"2027-01-05T{hour:02}:00:00Z", "hub": hub, "trust_domain": "umbel.local"}
    return HubBackup.model_validate({**head, **usual, **empty, **fields})
