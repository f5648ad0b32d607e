"""The actions that a plan may contain for a client's folder."""

from dataclasses import dataclass, replace
from pathlib import Path

from umbel_operator.agent.snapshots import on_disk
from umbel_operator.agent.storage import directory
from umbel_operator.agent.storage.reserve import DiskReserve
from umbel_operator.agent.values import identity
from umbel_operator.agent.values.client_records import ClientStart, Owner
from umbel_operator.agent.values.managed_client import PRIVACY
from umbel_operator.agent.values.snapshot_messages import SnapshotFault, SnapshotRequest
from umbel_operator.service import logs


@dataclass(frozen=True, slots=True)
class MakeKey:
    """An action that creates a new key in the client's folder, and the folder if it does not exist."""

    folder: Path
    owner: Owner


@dataclass(frozen=True, slots=True)
class InstallCertificate:
    """An action that stores the certificate beside the key."""

    folder: Path
    certificate: str
    authorities: str


@dataclass(frozen=True, slots=True)
class InstallPrivacyFile:
    """The action that writes the privacy file into a client's folder."""

    folder: Path
    text: str


@dataclass(frozen=True, slots=True)
class MarkState:
    """An action that gives the client's state an id."""

    folder: Path


@dataclass(frozen=True, slots=True)
class RemoveSecrets:
    """The action that removes the secrets from a client's folder."""

    folder: Path


@dataclass(frozen=True, slots=True)
class RecordFirstStart:
    """An action that records the time ``at`` which the client was first started."""

    folder: Path
    at: float


@dataclass(frozen=True, slots=True)
class RecordStart:
    """An action that records a start of the client, or with None that it is not meant to run."""

    folder: Path
    start: ClientStart | None


@dataclass(frozen=True, slots=True)
class Retain:
    """An action that marks a folder as kept, although its FederatedClient is gone."""

    folder: Path
    owner: Owner


@dataclass(frozen=True, slots=True)
class Remove:
    """An action that removes the client's whole folder, including its state."""

    folder: Path


@dataclass(frozen=True, slots=True)
class StartSnapshot:
    """An action that starts the query of a dataset.

    Attributes:
        earlier: The fault of the previous attempt, if this is a retry.
    """

    folder: Path
    dataset: str
    request: SnapshotRequest
    earlier: SnapshotFault | None


@dataclass(frozen=True, slots=True)
class RemoveSnapshot:
    """An action that removes the snapshot from a client's folder, and stops its query."""

    folder: Path


def record_start(folder: Path, start: ClientStart | None) -> None:
    """Writes the record of a start. The token is removed first and written last, so that a client is wanted only while
    its start is recorded. A client that was told to stop keeps its token while it may still send its work."""
    wanted = start is not None and start.cancelled is None
    if not wanted:
        directory.remove(folder, (directory.TOKEN,))
    if start is None:
        directory.remove(folder, (directory.ATTEMPT,))
        return
    try:
        if start.outlet:
            directory.write(folder / directory.OUTLET, start.outlet)
        directory.write(folder / directory.ATTEMPT, start.text())
        if wanted:
            directory.write(folder / directory.TOKEN, start.token)
    except OSError as error:
        if start.stopping is None:
            raise
        # The signal follows this record, so a full disk would keep the client running. It has its token already.
        state_directory = folder.parents[1]
        DiskReserve(state_directory).write_after(error, folder / directory.ATTEMPT, start.text())


def _record_first_start(folder: Path, at: float) -> None:
    """A batch job can start while the disk is full, and is cancelled only after this record."""
    try:
        directory.write(folder / directory.BEGUN, repr(at))
    except OSError as error:
        DiskReserve(folder.parents[1]).write_after(error, folder / directory.BEGUN, repr(at))


def carry_out(action: object) -> bool:
    """Carries out the action and returns True if it is one of this module. Raises OSError."""
    match action:
        case MakeKey(folder, owner):
            directory.make(folder, owner, identity.new_key())
            logs.info("created a key", name=folder.name)
        case InstallCertificate(folder, certificate, authorities):
            directory.install(folder, certificate, authorities)
            logs.info("installed a certificate", name=folder.name)
        case InstallPrivacyFile(folder, text):
            directory.write(folder / directory.TLS / PRIVACY, text)
        case MarkState(folder):
            directory.mark_state(folder)
        case RemoveSecrets(folder):
            directory.remove_secrets(folder)
        case RecordFirstStart(folder, at):
            _record_first_start(folder, at)
        case RecordStart(folder, start):
            record_start(folder, start)
        case StartSnapshot(folder, dataset, request, earlier):
            on_disk.start_snapshot(folder, dataset, request, earlier)
        case RemoveSnapshot(folder):
            on_disk.remove_snapshot(folder)
            logs.info("removed a snapshot", name=folder.name)
        case Retain(folder, owner):
            directory.remove_scratch(folder)
            directory.write(folder / directory.OWNER, replace(owner, retained=True).text())
            logs.info("the state is retained", name=folder.name)
        case Remove(folder):
            directory.remove_all(folder)
            logs.info("deleted", name=folder.name)
        case _:
            return False
    return True
