"""Records on disk which jobs a device has taken part in, and keeps one state folder for each job that is not over.

Each job has its own privacy budget, and the server chooses the jobs' uids. So ``--jobs N`` bounds the device's privacy
loss only if the device counts the jobs itself, before their first task. A job's budget is deleted with its folder, so a
counted job whose folder is gone is never joined again. A device without --jobs counts too. It keeps the job's state in
STATE itself, and the job's folder stays empty.

    STATE/jobs.json            the uids of the counted jobs, and the one of them that is still open
    STATE/count-copies.json    the uids again, with each job's counts; a job counts if any file lists it
    STATE/jobs/<digest>/       a job's own state
    STATE/model.safetensors    the newest final model
"""

import contextlib
import fcntl
import hashlib
import json
import logging
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

from umbel.client.channel.process import DiskFault
from umbel.client.reporting.ending import final_job
from umbel.client.storage import data_history
from umbel.common import files
from umbel.errors import CliError
from umbel.privacy import count_copies, participation_count, stored_budget

log = logging.getLogger("umbel.client")

FILE = "jobs.json"
LOCK_FILE = "jobs.lock"
FOLDER = "jobs"
MODEL = "model.safetensors"
C_CLIENT_FILES = ("participations", "participations.copy")  # the counts of examples/c-client
UNKNOWN_JOB = "unknown"  # stands for a job that has left a privacy budget, but not its uid


class JobLedger:
    """The jobs of the device whose state folder is ``state``. Use it through `locked`.

    Args:
        limit: The number of jobs that the device may take part in, which may be infinite.
    """

    def __init__(self, state: Path, limit: float) -> None:
        self._state = state
        self.limit = limit
        self._jobs: list[str] = []
        self._current: str | None = None
        self._ended_uncounted: str | None = None  # it gave this device neither a task nor a model
        self.copies = _read(state / count_copies.FILE, lambda _: count_copies.CountCopies(state))
        self._load()
        if self._current is not None and self._current in map(final_job, (state, self._folder_of(self._current))):
            self.finish(self._current)  # the last process ended before it could do so
        self._remove_folders()

    @classmethod
    @contextlib.contextmanager
    def locked(cls, state: Path, limit: float) -> Iterator[JobLedger]:
        """Yields the ledger, and keeps other clients from using it.

        Raises:
            CliError: The ledger is damaged, or in use.
            DiskFault: The ledger cannot be written.
        """
        with _as_disk_fault(state):
            lock = (state / LOCK_FILE).open("ab")
        with lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise CliError(f"--state {state}: another client is using this folder; stop that client") from None
            yield cls(state, limit)

    @property
    def used(self) -> int:
        return len(self._jobs)

    @property
    def current(self) -> str | None:
        """The uid of the counted job that is still open."""
        return self._current

    @property
    def is_done(self) -> bool:
        """Whether the device has used up its jobs, and the last of them is over."""
        return self._current is None and not self._has_room()

    def has_closed(self, uid: str) -> bool:
        return uid == self._ended_uncounted or (uid in self._jobs and uid != self._current)

    def has_model_of(self, uid: str) -> bool:
        return final_job(self._state) == uid

    def may_join(self, uid: str) -> bool:
        return uid == self._current or (not self.has_closed(uid) and self._has_room())

    def open(self, uid: str) -> Path:
        """Returns the state folder of a job that the device may join. This does not count the job. Raises DiskFault."""
        self._remove_folders(keep=uid)
        folder = self._folder_of(uid)
        with _as_disk_fault(self._state):
            folder.mkdir(parents=True, exist_ok=True)
            files.sync(folder.parent)
            files.sync(self._state)
        return self._state_of(uid)

    def require_no_job_folder(self) -> None:
        """Raises CliError if the open job has a state that a client without --jobs would not find."""
        if self._current is not None and _read(self._folder_of(self._current), _has_job_state):
            raise CliError(f"--state {self._state} has an unfinished job that began with --jobs; keep that option")

    def charge(self, uid: str) -> None:
        """Counts a job unless it is counted already, and closes the previous job.

        Raises:
            OSError: The count is not on the disk, so the device must not do the job's task.
        """
        if uid not in self._jobs:
            self._save([*self._jobs, uid], current=uid)
            self._remove_folders()

    def finish(self, uid: str) -> None:
        """Moves an ended job's final model into place, if there is one, and closes the job. Raises DiskFault."""
        folder = self._folder_of(uid)
        has_model = final_job(folder) == uid
        if not has_model and uid != self._current and not self.has_model_of(uid):
            self._ended_uncounted = uid
            return self._remove_folders()
        with _as_disk_fault(self._state):
            if has_model:
                (folder / MODEL).replace(self._state / MODEL)  # its content is on the disk already
                files.sync(self._state)
                log.info("the newest final model is in %s", self._state / MODEL)
            self._save(self._jobs if uid in self._jobs else [*self._jobs, uid], current=None)
        self._remove_folders()

    def close_current(self) -> None:
        """Closes the open job, which the server has replaced. Raises DiskFault."""
        with _as_disk_fault(self._state):
            self._save(self._jobs, current=None)
        self._remove_folders()

    def _has_room(self) -> bool:
        return len(self._jobs) < self.limit

    def _folder_of(self, uid: str) -> Path:
        """The uid comes from the server, so it is not used as a path."""
        return self._state / FOLDER / hashlib.sha256(uid.encode()).hexdigest()[:32]

    def _state_of(self, uid: str) -> Path:
        """A job that has run without --jobs keeps its state where it is."""
        return self._state if data_history.last_job(self._state) == uid else self._folder_of(uid)

    def _remove_folders(self, keep: str | None = None) -> None:
        """Removes all job folders but those of the open job and of ``keep``."""
        kept = {self._folder_of(uid) for uid in (self._current, keep) if uid is not None}
        for folder in set(self._state.glob(f"{FOLDER}/{'[0-9a-f]' * 32}")) - kept:
            shutil.rmtree(folder, ignore_errors=True)

    def _save(self, jobs: list[str], current: str | None) -> None:
        self.copies.raise_to({uid: {} for uid in jobs})
        self._write(jobs, current)

    def _write(self, jobs: list[str], current: str | None) -> None:
        content = json.dumps({"jobs": jobs, "current": current}).encode()
        with files.replacing(self._state / FILE, durable=True, mark="new") as file:
            file.write(content)
        self._jobs = jobs
        self._current = current

    def _load(self) -> None:
        """Reads the counts from all files. If they disagree, the higher count holds."""
        state = self._state
        if any(_read(state / name, files.exists) for name in C_CLIENT_FILES):
            raise CliError(f"--state {state} has the counts of the client in C; keep using that client on this device")
        participations = _read(state / participation_count.FILE, participation_count.read_counts)
        if any(_read(state / name, files.exists) for name in (FILE, FOLDER, count_copies.FILE)):
            self._jobs, self._current = _read(state / FILE, lambda path: _parse(path.read_bytes()))
        else:
            self._start(list(participations))
        jobs = list(dict.fromkeys([*self.copies.jobs, *self._jobs, *participations]))
        with _as_disk_fault(state):
            if set(jobs) != set(self._jobs):
                self._save(jobs, self._current if jobs[-1] in self._jobs else jobs[-1])
            self.copies.raise_to({uid: {participation_count.COPY_NAME: participations.get(uid, 0)} for uid in jobs})
        if self._current is not None and not _read(self._folder_of(self._current), files.is_dir):
            self._current = None  # its budget was lost with the folder
        if self._current is not None:
            spent = _read(self._state_of(self._current) / stored_budget.FILE, stored_budget.read_spent)
            with _as_disk_fault(state):
                self.copies.raise_to({self._current: spent or {}})

    def _start(self, bounded_jobs: list[str]) -> None:
        """Creates the ledger. The jobs that have left a trace in the folder under an earlier release count too."""
        finished = final_job(self._state)
        latest = data_history.last_job(self._state) or (bounded_jobs[-1] if bounded_jobs else finished)
        if latest is None and _read(self._state / stored_budget.FILE, files.exists):
            latest = UNKNOWN_JOB
        jobs = [uid for uid in dict.fromkeys([finished, *bounded_jobs, latest]) if uid is not None]
        current = None if latest == finished else latest
        with _as_disk_fault(self._state):
            self._write(jobs, current)
        if current is not None:
            self.open(current)


def _has_job_state(folder: Path) -> bool:
    return files.exists(folder / stored_budget.FILE) or any(files.matching(folder, "private-*.safetensors"))


def _read[Content](path: Path, read: Callable[[Path], Content]) -> Content:
    """Reads a file with counts. Raises CliError if it is damaged."""
    try:
        return read(path)
    except (OSError, ValueError, RecursionError) as error:
        fault = error.strerror if isinstance(error, OSError) else "it is corrupt or missing"
        raise CliError(
            f"{path}: cannot read the count ({fault}); keep this device out of the pool, since starting over would "
            "reset its privacy budget"
        ) from None


def _parse(content: bytes) -> tuple[list[str], str | None]:
    """Returns the counted jobs and the open job. Raises ValueError."""
    match json.loads(content):
        case {"jobs": list(jobs), "current": current} if current in (None, *jobs):
            if all(isinstance(uid, str) for uid in jobs):
                return jobs, current
    raise ValueError("not a ledger")


@contextlib.contextmanager
def _as_disk_fault(state: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise DiskFault(f"{state}: {error.strerror or error}; free up disk space, or check its permissions") from None
