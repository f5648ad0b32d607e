"""The agent's state directory. It has one folder for each client and job, which only the agent's user can read.

<agent's state directory>
  agent.lock        and agent.lock.posix, see `locks`
  relay.port        and outlet.token, outlet.lock, outlet.log: if the clients connect through the outlet
  privacy/          the agent's signing key, and the ledgers
  reserve/          disk space for a denial, see `reserve`
  trials/           the folders of trials that run
  alone/            the metrics of whole trials
  pulled-images/    a record of each image that the agent has pulled
  image-files/      the images that it has pulled for Slurm jobs
  clients/<client>-<job's uid>/
    owner.json      the client and the job that the folder belongs to
    attempt.json    the last start of the client
    begun           when the client was first started
    queue-time.json how long its Slurm jobs have waited in the queue
    token           of the start that is wanted
    outlet          the outlet's address, for a Slurm job
    tls/            key, certificate, CAs, and the terms of a job that has any
    state/          private parameters, and in the end the final model
    snapshot/       the rows of the dataset's query, if it is a database
    report.json     what the client reported when the job had ended; in a container: state/umbel-report.json
    tmp/            /tmp and the home directory of a client in a container
    container.json  what its container on this machine is started with, as long as that may exist
    pruned          exists once `umbel agent prune` has left only the privacy records in state/
    client.log
"""

import contextlib
import errno
import os
import secrets
import shutil
from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path

from umbel.client.reporting import first_task
from umbel.client.reporting.sent_rounds import SO_FAR
from umbel.common import files
from umbel.common.contracts import client_pause, failure_report
from umbel.errors import UmbelError
from umbel_operator.agent.snapshots.on_disk import observe_snapshot
from umbel_operator.agent.storage.locks import is_locked, locked
from umbel_operator.agent.values import queue_time
from umbel_operator.agent.values.client_records import ClientStart, Owner
from umbel_operator.agent.values.federatedclient import JobReference
from umbel_operator.agent.values.managed_client import GPU_MISSING, PRIVACY
from umbel_operator.agent.values.snapshot_state import SnapshotState

AGENT_LOCK = "agent.lock"
OWNER = "owner.json"
ATTEMPT = "attempt.json"
REPORT = "report.json"
LOG = "client.log"
BEGUN = "begun"  # seconds since the epoch, for policy.maxSeconds
TOKEN = "token"  # identifies the wanted start; the client and its script compare it with their own token
OUTLET = "outlet"
PRUNED = "pruned"
TLS = "tls"
STATE = "state"
TMP = "tmp"
STATE_REPORT = f"{STATE}/umbel-{REPORT}"  # used by a client that can write only to its state
STATE_ID = f"{STATE}/umbel-state-id"  # is lost with the state
KEY = "tls.key"
CERTIFICATE = "tls.crt"
AUTHORITIES = "ca.crt"
TRIALS = "trials"
TRIAL_LOCK = ".lock"  # the suffix of the file that is locked while a trial runs or waits
READ_BYTES = 1 << 20
LOG_BYTES = 16 << 20  # a larger log is moved aside, and a new one begins


class DirectoryError(UmbelError):
    """The state directory cannot be used. The message is one line for the administrator."""


@dataclass(frozen=True, slots=True)
class ClientFolder:
    """The content of one client's folder.

    Attributes:
        report: None until the client has reported the end of the job.
        fault: Why the folder cannot be read now. The other fields then have the values that were last read.
    """

    folder: Path
    owner: Owner
    key: str = ""
    certificate: str = ""
    authorities: str = ""
    start: ClientStart | None = None
    report: str | None = None
    begun: float | None = None
    fault: OSError | None = None
    gpu_missing: bool = False
    privacy: str = ""
    state_id: str = ""
    sent_so_far: str = ""  # the client's message about the rounds in which it has sent an update
    gave_up: str = ""  # its message about why it cannot take part
    paused_start: str = ""  # the token of its last start that has ended with a pause
    snapshot: SnapshotState | None = None
    first_task: str = ""  # its record of a task that it has not finished

    @property
    def secrets(self) -> bool:
        return bool(self.key or self.certificate)


def default_directory(silo: str) -> Path:
    base = os.environ.get("XDG_STATE_HOME") or "~/.local/state"
    return Path(base) / "umbel" / silo


class StateDirectory:
    """The folder in which an agent keeps its clients' folders. Only one agent may hold it, because two would start
    every client twice."""

    def __init__(self, path: Path) -> None:
        self.path = path.expanduser().absolute()
        self._clients = self.path / "clients"
        self._lock = contextlib.ExitStack()
        self._last_read: dict[Path, ClientFolder] = {}

    def hold(self) -> None:
        """Creates the state directory if necessary, and locks it against other agents.

        Raises:
            DirectoryError: If the directory cannot be used or locked, or another agent is using it.
        """
        try:
            self._clients.mkdir(mode=0o700, parents=True, exist_ok=True)
            self.path.chmod(0o700)
            os.close(os.open(self.path / AGENT_LOCK, os.O_RDWR | os.O_CREAT, 0o600))
        except OSError as error:
            fault = f"--state-dir {self.path}: cannot be used ({error.strerror}); choose a folder that you own"
            raise DirectoryError(fault) from None
        try:
            self._lock.enter_context(locked(self.path / AGENT_LOCK, wait=False))
        except BlockingIOError:
            fault = f"--state-dir {self.path}: another agent is using it; stop it, or choose another folder"
            raise DirectoryError(fault) from None
        except OSError as error:
            fault = f"--state-dir {self.path}: its file system does not support locks ({error.strerror})"
            remedy = "mount it with lock support (on Lustre, the flock option), or choose another folder"
            raise DirectoryError(f"{fault}; {remedy}") from None

    def close(self) -> None:
        self._lock.close()

    def folder(self, owner: Owner) -> Path:
        return self._clients / owner.folder

    def all(self) -> list[ClientFolder]:
        """Returns the content of all folders. Folders that are incomplete are left out. One that cannot be read has a
        fault and hides no other. Raises OSError if the folders cannot be listed."""
        contents = [self._read_or_recall(path) for path in sorted(self._clients.iterdir())]
        complete = [content for content in contents if content is not None]
        self._last_read = {content.folder: content for content in complete}
        return complete

    def refresh_started(self) -> list[ClientFolder]:
        """Like `all`, but reads only the folders whose clients were started when they were last read. The others are
        returned as they were then, because nothing runs that would change them."""
        contents = (
            self._read_or_recall(folder) if content.start or content.fault else content
            for folder, content in self._last_read.items()
        )
        return [content for content in contents if content is not None]

    def of(self, client: str) -> tuple[ClientFolder, ...]:
        """Returns the content of this client's folders. Raises OSError, also if one of them cannot be read."""
        contents = tuple(content for content in self.all() if content.owner.client == client)
        for content in contents:
            if content.fault is not None:
                raise content.fault
        return contents

    def running_trials(self) -> list[str]:
        """Returns their names. Raises OSError."""
        return [lock.stem for lock in (self.path / TRIALS).glob(f"*{TRIAL_LOCK}") if is_locked(lock)]

    def state_of(self, job: JobReference | None) -> Path | None:
        """Returns the state that a job has left, as it was seen last."""
        folder_by_job = {
            JobReference(content.owner.job, content.owner.job_namespace, content.owner.job_uid): content.folder
            for content in self._last_read.values()
        }
        return folder_by_job[job] / STATE if job in folder_by_job else None

    def _read_or_recall(self, folder: Path) -> ClientFolder | None:
        """If the folder cannot be read, returns what was read last, with the fault."""
        try:
            return _read_folder(folder)
        except OSError as error:
            before = self._last_read.get(folder)
            if before is not None:
                return replace(before, fault=error)
            owner = Owner.of_folder(folder.name)
            return ClientFolder(folder, owner, fault=error) if owner is not None else None


def make(folder: Path, owner: Owner, key: bytes) -> None:
    """Creates the folder of a client with a key. Secrets of an earlier job are removed."""
    folder.mkdir(mode=0o700, exist_ok=True)
    for name in (TLS, STATE):
        (folder / name).mkdir(mode=0o700, exist_ok=True)
    remove_secrets(folder)
    remove(folder, [PRUNED])  # a pruned job has returned
    _write_private(folder / TLS / KEY, key)
    write(folder / OWNER, owner.text())


def mark_state(folder: Path) -> None:
    (folder / STATE).mkdir(mode=0o700, exist_ok=True)
    files.replace(folder / STATE_ID, secrets.token_hex(8).encode(), mode=0o600, durable=True)


def write(path: Path, text: str) -> None:
    _write_private(path, text.encode())


def _write_private(path: Path, content: bytes) -> None:
    """Root gives the file the owner of its folder: the agent's user after sudo, or in tls/ the container's user."""
    with files.replacing(path, mode=0o600) as file:
        if os.geteuid() == 0:
            folder = path.parent.stat()
            os.fchown(file.fileno(), folder.st_uid, folder.st_gid)
        file.write(content)


def remove_secrets(folder: Path) -> None:
    remove(folder, (f"{TLS}/{name}" for name in (KEY, CERTIFICATE, AUTHORITIES, PRIVACY)))


def make_removable(folder: Path) -> None:
    """Lets the owner write to each folder inside. A job's code leaves read-only ones if it copies a write-protected
    dataset. No link is followed."""
    for parent, names, _ in os.walk(folder):
        for path in (Path(parent, name) for name in names):
            with contextlib.suppress(OSError):  # the removal reports what matters
                if not path.is_symlink():
                    path.chmod(0o700)


def remove_scratch(folder: Path) -> None:
    if not (folder / TMP).is_symlink():
        make_removable(folder / TMP)
    shutil.rmtree(folder / TMP, ignore_errors=True)


def remove(folder: Path, names: Iterable[str]) -> None:
    for name in names:
        (folder / name).unlink(missing_ok=True)


def remove_all(folder: Path) -> None:
    """Removes the owner's file last, so that a removal that was interrupted is continued."""
    make_removable(folder)
    for path in folder.iterdir():
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        elif path.name != OWNER:
            path.unlink()
    (folder / OWNER).unlink()
    folder.rmdir()


def install(folder: Path, certificate: str, authorities: str) -> None:
    """Writes the certificate last, so that whoever finds it finds its CAs, too."""
    for name, text in ((AUTHORITIES, authorities), (CERTIFICATE, certificate)):
        write(folder / TLS / name, text)


def rotate_large_log(path: Path) -> None:
    """Moves the content of a log that is too large aside. Processes that append to the log continue at its new
    beginning. If that fails, the log goes on growing."""
    with contextlib.suppress(OSError):
        if path.stat().st_size > LOG_BYTES:
            shutil.copyfile(path, path.with_name(path.name + ".1"))
            path.with_name(path.name + ".1").chmod(0o600)
            os.truncate(path, 0)


def read_queue_time(folder: Path) -> queue_time.QueueTime:
    """Returns how long the folder's client has waited in the queue. Raises OSError."""
    return queue_time.QueueTime.parse(_read_text(folder / queue_time.FILE) or "")


def _read_folder(folder: Path) -> ClientFolder | None:
    owner = Owner.parse(_read_text(folder / OWNER) or "")
    if owner is None:
        return None
    tls = folder / TLS
    key, certificate, authorities = (_read_text(tls / name) or "" for name in (KEY, CERTIFICATE, AUTHORITIES))
    start = ClientStart.parse(_read_text(folder / ATTEMPT) or "")
    reports = [_read_untrusted(folder / name) for name in (REPORT, STATE_REPORT)]
    report = next((text for text in reports if text is not None), None)
    begun = _read_number(folder / BEGUN)
    no_gpu = os.path.lexists(folder / STATE / GPU_MISSING)
    content = ClientFolder(
        folder=folder,
        owner=owner,
        key=key,
        certificate=certificate,
        authorities=authorities,
        start=start,
        report=report,
        begun=begun,
        gpu_missing=no_gpu,
    )
    return replace(
        content,
        privacy=_read_text(tls / PRIVACY) or "",
        state_id=(_read_untrusted(folder / STATE_ID) or "")[:16],
        sent_so_far=_read_untrusted(folder / STATE / SO_FAR) or "",
        gave_up=_read_untrusted(folder / STATE / failure_report.FILE) or "",
        paused_start=_read_untrusted(folder / STATE / client_pause.FILE) or "",
        snapshot=observe_snapshot(folder),
        first_task=_read_untrusted(folder / STATE / first_task.FILE) or "",
    )


def _read_untrusted(path: Path) -> str | None:
    """The client's code may have put anything there. Anything but a readable file counts as an empty one, so that
    the agent can still stop the client."""
    try:
        return _read_text(path)
    except OSError as error:
        if error.errno in (errno.EISDIR, errno.ELOOP, errno.EACCES):
            return ""
        raise


def _read_number(path: Path) -> float | None:
    try:
        return float(_read_text(path) or "")
    except ValueError:
        return None


def _read_text(path: Path) -> str | None:
    """Reads at most a megabyte; None if the file does not exist. Follows no link, and does not wait for a pipe."""
    try:
        with open(path, "rb", opener=files.open_untrusted) as file:
            return (file.read(READ_BYTES) or b"").decode("utf-8", "replace")
    except FileNotFoundError, NotADirectoryError:
        return None
