"""Reads the objects that a hub cannot make again by itself, and stores them as a file's content."""

import hashlib
import json
from pathlib import Path
from typing import Any, Literal

from pydantic import BaseModel

from umbel.errors import CliError
from umbel_operator.api import names
from umbel_operator.api.conditions import timestamp
from umbel_operator.hub.ca import rotation
from umbel_operator.hub.ca.rotation import CA_SECRET
from umbel_operator.hub.join import address, decisions
from umbel_operator.kube import CONFIG_MAP, FEDERATED_CLIENT, FEDERATED_JOB, PVC, SECRET, SILO, Kube, Object

METADATA = ("name", "namespace", "labels", "annotations")
CHECKSUM = "sha256"


class HubBackup(BaseModel):
    """The content of a hub's backup. Backups from before 0.11 have no ``time``, ``hub`` or ``trust_domain``.

    Attributes:
        hub: Identifies one installation of a hub. A rebuilt hub has another value, also after a restore.
        trust_domain: Empty if the hub has no join service.
        invitations: The Secret with the registered key, by silo.
        jobs: The FederatedJobs. Each job has its uid in its status.
        volumes: Only the volume claims, not their content.
    """

    kind: Literal["HubBackup"]
    time: str = ""
    hub: str = ""
    trust_domain: str = ""
    authority: dict[str, Any]
    silos: list[dict[str, Any]]
    invitations: dict[str, dict[str, Any]]
    jobs: list[dict[str, Any]]
    clients: list[dict[str, Any]]
    volumes: list[dict[str, Any]]

    @property
    def silo_names(self) -> set[str]:
        return {silo["metadata"]["name"] for silo in self.silos}

    @property
    def has_members(self) -> bool:
        """Whether any silo has joined the hub."""
        return any(map(registered_key, self.invitations.values())) or any(map(has_reported, self.silos))


def registered_key(invitation: Object | None) -> str:
    """Returns the agent's public key from an invitation's Secret, or "" if no agent has joined."""
    parsed = decisions.invitation(invitation)
    return parsed.key if parsed else ""


def has_reported(silo: Object) -> bool:
    return "lastHeartbeatTime" in (silo.get("status") or {})


async def take(kube: Kube, namespace: str) -> HubBackup:
    """Reads a backup of the hub whose operator runs in ``namespace``.

    Raises:
        CliError: If that namespace has no valid CA.
        ApiError: If a request fails.
    """
    authority = await kube.get(SECRET, CA_SECRET, namespace)
    if authority is None:
        raise CliError(f"namespace {namespace} has no Secret {CA_SECRET}: no operator has run there")
    try:
        rotation.keys_of(authority)
    except ValueError as error:
        raise CliError(str(error)) from None
    silos = _living(await kube.list(SILO))
    invitations = {}
    for name in (silo["metadata"]["name"] for silo in silos):
        secret = await kube.get(SECRET, decisions.SECRET, names.silo_namespace(name))
        if secret:
            invitations[name] = _portable(secret)
    jobs = await kube.list(FEDERATED_JOB)
    for job in jobs:
        job["status"] = {**(job.get("status") or {}), names.ORIGINAL_UID: names.job_uid(job)}
    return HubBackup(
        kind="HubBackup",
        time=timestamp(kube.now()),
        hub=names.short_hash(authority["metadata"]["uid"]),
        trust_domain=await read_trust_domain(kube, namespace),
        authority=_portable(authority),
        silos=silos,
        invitations=invitations,
        jobs=_living(jobs),
        clients=_living(await kube.list(FEDERATED_CLIENT)),
        volumes=_living(await kube.list(PVC, selector=f"{names.COMPONENT}=model")),
    )


async def read_trust_domain(kube: Kube, namespace: str) -> str:
    """Returns the trust domain that the hub's join service has published, or ""."""
    published = await kube.get(CONFIG_MAP, address.NAME, namespace) or {}
    return str((published.get("data") or {}).get(address.TRUST_DOMAIN, ""))


def encode(backup: HubBackup) -> bytes:
    document = backup.model_dump(mode="json")
    return json.dumps({**document, CHECKSUM: _checksum(document)}, separators=(",", ":")).encode()


def read(file: Path) -> HubBackup:
    """Reads and verifies a backup.

    Raises:
        CliError: If the file is missing or damaged.
    """
    remedy = "specify a file created by `umbel hub backup`"
    try:
        document = json.loads(file.read_bytes())
        backup = HubBackup.model_validate(document)
        stored = document.pop(CHECKSUM, "")
        is_intact = stored == _checksum(document) if stored or backup.time else _is_plausible(backup)
    except OSError as error:
        raise CliError(f"{file}: cannot be read ({error.strerror}); {remedy}") from None
    except ValueError:  # its text would quote the CA's key
        raise CliError(f"{file}: not a complete backup; {remedy}") from None
    if not is_intact:
        raise CliError(f"{file}: the backup is damaged; specify another one")
    return backup


def _checksum(document: Object) -> str:
    return hashlib.sha256(json.dumps(document, sort_keys=True).encode()).hexdigest()


def _is_plausible(backup: HubBackup) -> bool:
    """Checks a backup from before 0.11, which has no checksum."""
    try:
        rotation.keys_of(backup.authority)
    except ValueError:
        return False
    objects = [*backup.silos, *backup.jobs, *backup.clients, *backup.volumes]
    return all(map(decisions.invitation, backup.invitations.values())) and all(
        obj.keys() >= {"apiVersion", "kind", "metadata", "spec"} and "name" in obj["metadata"] for obj in objects
    )


def _living(found: list[Object]) -> list[Object]:
    return [_portable(obj) for obj in found if "deletionTimestamp" not in obj["metadata"]]


def _portable(obj: Object) -> Object:
    return {**obj, "metadata": {name: obj["metadata"][name] for name in METADATA if name in obj["metadata"]}}
