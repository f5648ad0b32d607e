"""The directory of a run: the paths of its files, and a lock against a second process."""

import contextlib
import fcntl
import itertools
import json
import os
import platform
import time
import uuid
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass, field
from importlib import metadata
from pathlib import Path
from typing import Any, Self

from umbel.common.files import replace
from umbel.core.round_record import INITIAL_FILE
from umbel.errors import CliError
from umbel.manifest.errors import JobError
from umbel.manifest.read import defaults_of
from umbel.manifest.run_facts import upgrade_facts
from umbel.report.energy import settings as energy
from umbel.report.units import quoted
from umbel.status.warnings import RESUMED, CodedWarning, has_warning

FACTS = "run.json"
RUNS = Path("runs")  # where new directories go

# The versions of these packages are recorded, since the result of a run depends on them.
PACKAGES = ("umbel", "numpy", "torch", "jax", "keras", "tensorflow", "scikit-learn")


@dataclass(slots=True)
class RunFacts:
    """The facts that a resumed run and a report need besides the manifest.

    Attributes:
        source: The folder of the original manifest.
        data: The path of each dataset.
        eligibility: The eligibility file of each silo.
        ranks: The number of processes that train together in each silo.
        versions: The versions of the software when the run began.
        partitions: In a simulation, the digests of the data's partitions.
        tables: The settings for each dataset's table.
        sorted_config: False for a run that began before the mappings in `config` were sorted. `umbel.job.load` then
            keeps their order.
        resumed: The script of some silo has resumed from a checkpoint.
        defaults: The release whose defaults the run has. It is empty if the run began before 0.5.
        warnings: What has gone wrong in the training, as in `umbel.rounds.warnings`.
        warning_codes: The codes of each of the ``warnings``, by its text. Releases before 0.11 stored none.
        remote: The silos on other machines, which connect to ``listen``.
        mixed: The datasets from simulation.yaml, if the user has given others.
        output_error: Why the results are not at ``spec.model.output.uri``, or empty.
    """

    uid: str
    source: str
    data: dict[str, str] = field(default_factory=dict)
    eligibility: dict[str, str] = field(default_factory=dict)
    outcome: str = ""
    reason: str = ""
    ranks: int = 1
    versions: dict[str, str] = field(default_factory=dict)
    partitions: list[str] = field(default_factory=list)
    tables: dict[str, dict[str, Any]] = field(default_factory=dict)
    sorted_config: bool = False
    resumed: bool = False
    defaults: str = ""
    warnings: list[str] = field(default_factory=list)
    warning_codes: dict[str, list[str]] = field(default_factory=dict)
    remote: list[str] = field(default_factory=list)
    listen: str = ""
    mixed: list[str] = field(default_factory=list)
    output_error: str = ""

    def note_end_warnings(self, message: str, end_warnings: Collection[str]) -> None:
        """Keeps for the report what the message of a Complete job warns of. A failure's message is in ``reason``."""
        self.resumed = RESUMED.code in end_warnings
        for code in end_warnings:
            if has_warning([code]):
                self.add_warning(code, message)

    def set_warnings(self, warnings: Iterable[CodedWarning]) -> None:
        self.warnings, self.warning_codes = [], {}
        for warning in warnings:
            self.add_warning(warning.code, warning.text)

    def add_warning(self, code: str, text: str) -> None:
        if text not in self.warnings:
            self.warnings.append(text)
        self.warning_codes[text] = sorted({*self.warning_codes.get(text, ()), code})


class RunDirectory:
    """The directory of one run or simulation, with the path of each file in it.

    It holds job.yaml, run.json, ca, server, silos/<name>, server.log, model.safetensors and report.html.
    """

    def __init__(self, path: Path, facts: RunFacts) -> None:
        self.path = path
        self.facts = facts

    @classmethod
    def create(
        cls,
        path: Path,
        manifest: Path,
        data: Mapping[str, Path],
        eligibility: Mapping[str, Path] | None = None,
        text: bytes | None = None,
        tables: Mapping[str, dict[str, Any]] | None = None,
        ranks: int = 1,
    ) -> Self:
        """Creates the directory for a new run.

        Args:
            text: The manifest's content, if it is not on disk or may have changed there. By default the file is read.

        Raises:
            CliError: ``path`` is not empty, or cannot be created.
            JobError: The energy.yaml beside the manifest is invalid.
        """
        assumptions = manifest.parent / energy.FILE
        energy.read_for_run(assumptions)
        try:
            path.mkdir(parents=True, exist_ok=True, mode=0o700)
            if any(path.iterdir()):
                command = "simulate" if (path / "simulation.yaml").exists() else "run"
                resume = f"umbel {command} --resume {quoted(path)}"
                raise CliError(f"{path} is not empty; specify a new directory, or continue with `{resume}`")
            with (path / "job.yaml").open("xb") as copy:  # fails if another run starts here at the same time
                copy.write(manifest.read_bytes() if text is None else text)
            if assumptions.exists():
                (path / energy.FILE).write_bytes(assumptions.read_bytes())
        except OSError as error:
            raise CliError(f"{path} cannot be created: {error.strerror}; choose another path with --out") from error
        files, rules = ({name: str(p.resolve()) for name, p in of.items()} for of in (data, eligibility or {}))
        run = cls(path.resolve(), RunFacts(str(uuid.uuid4()), str(manifest.resolve().parent), files, rules))
        run.facts.versions = _installed_versions()
        run.facts.tables = dict(tables or {})
        run.facts.sorted_config = True
        run.facts.defaults = defaults_of(manifest)
        run.facts.ranks = ranks
        run.save()
        return run

    @classmethod
    def open(cls, path: Path) -> Self:
        """Open the directory of an earlier run. Raises CliError if it is not one, or is of a newer release."""
        try:
            facts = RunFacts(**upgrade_facts(dict(json.loads((path / FACTS).read_text("utf-8"))), path))
        except JobError as error:
            raise CliError(str(error)) from None
        except (OSError, ValueError, TypeError) as error:
            raise CliError(f"{path} is not a run directory: it has no readable {FACTS}") from error
        return cls(path.resolve(), facts)

    def save(self) -> None:
        replace(self.path / FACTS, json.dumps(asdict(self.facts), indent=2).encode() + b"\n")

    def held(self) -> contextlib.AbstractContextManager[None]:
        """Lock the directory until the end of the block. Raises CliError if another process has locked it."""
        return locked(self.path, "umbel run")

    @property
    def job(self) -> Path:
        return self.path / "job.yaml"

    @property
    def measured(self) -> Path:
        """What this machine has used, if that was measured."""
        return self.path / "measured-energy.json"

    @property
    def measured_kwh(self) -> float:
        """Returns 0 if nothing was measured."""
        return float(json.loads(self.measured.read_text("utf-8"))["kWh"]) if self.measured.exists() else 0.0

    @property
    def simulation(self) -> Path:
        """The settings of a simulation. Other runs do not have this file."""
        return self.path / "simulation.yaml"

    @property
    def hub_job(self) -> Path:
        """Says where on a hub the job runs. Runs on this machine do not have this file."""
        return self.path / "hub.json"

    @property
    def baseline(self) -> Path:
        """Has the name of the baseline that a simulation trains. Other runs do not have this file."""
        return self.path / "baseline"

    @property
    def energy(self) -> Path:
        """The assumptions for energy and CO2e. The file may be missing."""
        return self.path / energy.FILE

    @property
    def ca(self) -> Path:
        return self.path / "ca"

    @property
    def observer(self) -> Path:
        return self.path / "observer" / "tls"

    @property
    def server_tls(self) -> Path:
        return self.path / "server" / "tls"

    @property
    def server_state(self) -> Path:
        return self.path / "server" / "state"

    @property
    def starting(self) -> Path:
        return self.path / "server" / "starting.txt"

    @property
    def endpoints(self) -> Path:
        return self.path / "server" / "endpoints.json"

    @property
    def server_log(self) -> Path:
        return self.path / "server.log"

    @property
    def history(self) -> Path:
        return self.server_state / "history.jsonl"

    @property
    def initial_evaluation(self) -> Path:
        return self.server_state / INITIAL_FILE

    def checkpoints(self) -> list[Path]:
        """Returns the model files in the server's checkpoints, newest first."""
        return sorted(self.server_state.glob("checkpoints/*/model.safetensors"), reverse=True)

    @property
    def model(self) -> Path:
        return self.path / "model.safetensors"

    @property
    def result(self) -> Path:
        """What a program has returned."""
        return self.path / "result.json"

    def result_files(self) -> list[Path]:
        """Returns the files that the server's program has written."""
        return sorted(self.server_state.glob("results/[!.]*"))

    @property
    def best(self) -> Path:
        return self.path / "best.safetensors"

    @property
    def report(self) -> Path:
        return self.path / "report.html"

    def silo(self, name: str) -> Path:
        return self.path / "silos" / name

    def silo_state(self, name: str) -> Path:
        return self.silo(name) / "state"

    @property
    def personal_best(self) -> Path | None:
        """A pattern for the silos' own models of the best round; None if no silo has one."""
        pattern = "silos/*/state/best-personal.safetensors"
        return self.path / pattern if any(self.path.glob(pattern)) else None

    def silo_privacy(self, name: str) -> Path:
        return self.silo(name) / "privacy.json"

    def client_log(self, name: str) -> Path:
        return self.silo(name) / "client.log"


@contextlib.contextmanager
def locked(path: Path, command: str) -> Iterator[None]:
    if not os.access(path, os.W_OK) or ((path / ".lock").exists() and not os.access(path / ".lock", os.W_OK)):
        raise CliError(f"{path} is read-only; make it writable, or continue in a writable copy")
    with (path / ".lock").open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise CliError(f"{path} is in use by another `{command}`; stop that process first") from error
        except OSError as error:
            words = f"{path}: its file system does not support locks ({error.strerror}); choose another path"
            raise CliError(words) from error
        yield


def fresh_path(job: str, base: Path = RUNS) -> Path:
    """Make ``runs/<job>-<local time>`` and return it. A second run in the same second gets a number at the end."""
    stem = f"{job}-{time.strftime('%Y%m%d-%H%M%S')}"
    for path in (base / (stem if n == 1 else f"{stem}-{n}") for n in itertools.count(1)):
        try:
            path.mkdir(parents=True, mode=0o700)
        except FileExistsError:
            continue
        except OSError as error:
            raise CliError(f"{path} cannot be created: {error.strerror}; choose another path with --out") from error
        return path
    raise AssertionError("there is always another number")


def _installed_versions() -> dict[str, str]:
    """Returns the versions of Python, and of those packages that this machine has."""
    found = {"Python": platform.python_version()}
    for package in PACKAGES:
        with contextlib.suppress(metadata.PackageNotFoundError):
            found[package] = metadata.version(package)
    return found
