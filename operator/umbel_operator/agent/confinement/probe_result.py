"""The latest findings of each dataset, and all those of each job, in `confinement/` of the agent's state directory."""

import contextlib
import datetime
import os
import textwrap
from pathlib import Path

from pydantic import BaseModel, TypeAdapter

from umbel.common import files
from umbel.status.decoder import lists_added_mounts
from umbel_operator.agent.confinement.findings import ADDED, Finding, Promises, judge
from umbel_operator.agent.confinement.probe_report import MAX_BYTES, ProbeReport
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.agent.values.printable import printable
from umbel_operator.api.names import short_hash

FOLDER = "confinement"
OF_JOBS = f"{FOLDER}/jobs"  # has a folder for each client, which outlasts the client's own of that name
SLURM_REPORT = "state/umbel-probe.json"  # in a client's folder, until the agent collects it
MOST_OF_A_JOB = 20  # on Slurm, the job's code could send reports without end
WIDTH = 110


class ProbeResult(BaseModel, frozen=True):
    """The findings of one run of the probe."""

    time: datetime.datetime
    promises: Promises
    findings: list[Finding]

    @classmethod
    def latest(cls, state_dir: Path, dataset: str) -> ProbeResult | None:
        try:
            return cls.model_validate_json(_file_of(state_dir, dataset).read_bytes())
        except OSError, ValueError:
            return None

    @classmethod
    def of_job(cls, state_dir: Path, owner: Owner) -> list[ProbeResult]:
        """Returns each different result with which the job's client was started, the earliest first."""
        results = []
        for file in (state_dir / OF_JOBS / owner.folder).glob("*.json"):
            with contextlib.suppress(OSError, ValueError):
                results.append(cls.model_validate_json(file.read_bytes()))
        return sorted(results, key=lambda result: result.time)

    def keep(self, folder: Path) -> None:
        """Stores the result of the client, the trial or the check that has this folder. Raises OSError."""
        state_dir = folder.parents[1]
        self._write(_file_of(state_dir, self.promises.dataset))
        if folder.parent.name == "clients":
            # Named by its content, so that no later start replaces it, and an equal start adds nothing.
            file = state_dir / OF_JOBS / folder.name / f"{short_hash(self.model_dump_json(exclude={'time'}))}.json"
            if not file.exists() and len(list(file.parent.glob("*.json"))) < MOST_OF_A_JOB:
                self._write(file)

    def _write(self, file: Path) -> None:
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        files.write_private(file, self.model_dump_json(indent=1).encode())

    def messages(self, *verdicts: str) -> list[str]:
        return [printable(f"{topic}: {text}") for topic, verdict, text in self.findings if verdict in verdicts]

    @property
    def title(self) -> str:
        dataset = f"dataset {self.promises.dataset}" if self.promises.dataset else "no dataset"
        return f"A container with {dataset}, as seen from inside on {self.time:%Y-%m-%d at %H:%M} UTC"

    def table(self) -> str:
        lines = [self.title]
        site_files = ", ".join(self.promises.site_files) or "only files that Umbel created for the job"
        if any(topic == ADDED and lists_added_mounts(text) for topic, _, text in self.findings):
            site_files += f"; and more, see {ADDED}"
        first_rows = [
            ("result", "", self._summary() + ("; the network is not limited" if self.promises.has_network else "")),
            ("engine", "", f"{self.promises.engine}, started as: {' '.join(self.promises.site_command)}"),
            ("image", "", self.promises.image),
            ("from the machine", "", site_files),
        ]
        for topic, verdict, text in (*first_rows, *self.findings):
            start = f"  {topic:<19}{verdict:<9}"
            wrapped = textwrap.wrap(text, WIDTH - len(start), break_long_words=False, break_on_hyphens=False)
            lines.append(start + f"\n{' ' * len(start)}".join(wrapped))
        return printable("\n".join(lines))

    def _summary(self) -> str:
        consequences = {
            "REFUSED": "jobs are refused",
            "FAULT": "jobs start, but cannot use all their files",
            "warning": "jobs run with warnings",
        }
        for verdict, consequence in consequences.items():
            topics = [finding.topic for finding in self.findings if finding.verdict == verdict]
            if topics:
                return f"{consequence}; see {', '.join(topics)}"
        return 'no problems found, but "listed" rows are not checked'


def forget_result(state_dir: Path, dataset: str) -> None:
    """Keeps a good result from passing for the latest, after a probe that has failed."""
    _file_of(state_dir, dataset).unlink(missing_ok=True)


def state_directory_of(folder: Path) -> Path | None:
    """Returns the agent's state directory around the folder of a client, a trial or a check."""
    return folder.parents[1] if folder.parent.name in ("clients", "trials", FOLDER) else None


def collect_from_slurm(folder: Path) -> list[str]:
    """Keeps the report that a batch job has left in its folder, if any. Returns what the administrator should hear."""
    file = folder / SLURM_REPORT
    try:
        with open(file, "rb", opener=_open_without_trust) as stream:
            text = stream.read(MAX_BYTES) or b""
            time = datetime.datetime.fromtimestamp(os.fstat(stream.fileno()).st_mtime, datetime.UTC)
        file.unlink()
        promises, report = TypeAdapter(tuple[Promises, ProbeReport]).validate_json(text)
    except OSError:
        return []
    except ValueError, OverflowError:
        return ["cannot parse the probe's report; check that the image was built with `umbel build`"]
    result = ProbeResult(time=time, promises=promises, findings=judge(report, promises))
    with contextlib.suppress(OSError):  # a full disk must not keep the agent from stopping clients
        result.keep(folder)
    return result.messages("REFUSED", "FAULT", "warning")


def _open_without_trust(path: str, flags: int) -> int:
    """Follows no link and waits for no pipe, either of which the job's code can put there."""
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)


def _file_of(state_dir: Path, dataset: str) -> Path:
    return state_dir.expanduser() / FOLDER / f"{short_hash(dataset)}.json"
