"""Checks the options of `umbel run` before anything is written or started."""

import errno
import os
import socket
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path

from umbel.client.eligibility.read import read_rules
from umbel.errors import CliError
from umbel.job import FederatedJob, load, resolve
from umbel.manifest.checks.privacy_conflicts import DP_SGD
from umbel.manifest.read import mapping, with_rounds
from umbel.runner import datasets


def read_job(path: Path) -> FederatedJob:
    """Returns the job with all default values. Raises JobError, or CliError if it cannot run on a single machine."""
    if not path.is_file():
        raise CliError(f"{path}: no such file; specify the manifest of a FederatedJob")
    return with_defaults(load(path))


def for_rounds(job: FederatedJob, path: Path, rounds: int | None) -> tuple[FederatedJob, bytes | None]:
    """Returns the job as ``--rounds`` changes it, and the text of its manifest if that differs from the file at
    ``path``. Raises CliError or JobError."""
    if rounds is None:
        return job, None
    if job.spec.app.program:
        raise CliError(f"--rounds: {path} is an analysis or a program, which has no rounds; remove the option")
    return with_rounds(path, rounds)


def with_defaults(job: FederatedJob) -> FederatedJob:
    """Returns the job with all default values. Raises as `read_job`."""
    job = resolve(job)
    if job.spec.pool:
        raise CliError("spec.pool: `umbel run` starts a process for each silo; try this job with `umbel simulate`")
    if not job.spec.silos:
        raise CliError("spec.silos: is empty; `umbel run` starts a process for each silo, so list them by name")
    return job


def dataset_paths(options: Sequence[str], job: FederatedJob) -> dict[str, Path]:
    """Returns the path of each dataset in ``--data``. Raises CliError if no silo has the dataset or it cannot be
    read."""
    found = named_paths(options)
    check_datasets(found, job)
    return found


def with_declared(
    given: Mapping[str, Path], manifest: Path, job: FederatedJob, remote: Collection[str] = ()
) -> dict[str, Path]:
    """Adds the paths that ``data`` in the simulation.yaml beside the manifest has for the silos' other datasets.
    Raises JobError or CliError."""
    lacking = {silo.dataset for silo in job.spec.silos if silo.name not in remote} - given.keys()
    file = manifest.resolve().with_name("simulation.yaml")
    if not lacking or not file.exists() or job.spec.app.program or not datasets.reads_paths(job):
        return dict(given)
    settings = mapping(file)
    if settings.get("population"):  # its paths are those of numbered clients
        return dict(given)
    declared = settings.get("data") or {}
    if not isinstance(declared, dict) or not all(path and isinstance(path, str) for path in declared.values()):
        raise CliError(f"{file.name}: data: expected one path per dataset; use the form data: {{NAME: PATH}}")
    found = {name: file.parent / Path(path).expanduser() for name, path in declared.items() if name in lacking}
    check_readable(found, f"{file.name}: data")
    used = [*(silo.dataset for silo in job.spec.silos), settings.get("central"), settings.get("test")]
    unknown = [name for name in declared if name not in used]
    if unknown and lacking - found.keys():
        fault = f"no silo has a dataset named {min(unknown)!r}, and {min(lacking - found.keys())} has no path"
        raise CliError(f"{file.name}: data: {fault}; correct the name, or specify the path with --data")
    return {**found, **given}


def named_paths(options: Sequence[str]) -> dict[str, Path]:
    """Read options like ``NAME=PATH``. Raises CliError."""
    found: dict[str, Path] = {}
    for option in options:
        name, given, text = option.partition("=")
        if not given or not name or not text:
            raise CliError(f"--data {option}: expected a name and a path; use the form --data NAME=PATH")
        path = Path(os.path.expanduser(text))
        if found.setdefault(name, path) != path:
            remedy = "specify one path per dataset; silos with different files need different datasets in spec.silos"
            raise CliError(f"--data {option}: {name} already has the path {found[name]}; {remedy}")
    return found


def check_datasets(paths: Mapping[str, Path], job: FederatedJob, option: str = "--data") -> None:
    """Checks that each path belongs to the dataset of some silo, and can be read.

    Args:
        option: The option's name, for the error message.

    Raises:
        CliError: A dataset is unknown or unreadable.
    """
    known = {silo.dataset for silo in job.spec.silos or ()}
    for name, path in paths.items():
        if name not in known:
            words = f"no silo has a dataset named {name!r}; the manifest has {_listed(known)}"
            raise CliError(f"{option} {name}={path}: {words}")
    if paths:
        datasets.check_read(job, option)
    check_readable(paths, option)


def _listed(known: set[str]) -> str:
    return ", ".join(sorted(known)[:5]) + (", …" if len(known) > 5 else "")


def check_readable(paths: Mapping[str, Path], option: str = "--data") -> None:
    for name, path in paths.items():
        if not path.exists():
            raise CliError(f"{option} {name}={path}: no such file or folder")
        if not os.access(path, os.R_OK | (os.X_OK if path.is_dir() else 0)):
            raise CliError(f"{option} {name}={path}: cannot be read; check its permissions")


def eligibility_files(options: Sequence[str], job: FederatedJob) -> dict[str, Path]:
    """Returns the file of each silo in ``--eligibility``. Raises CliError for an unknown silo, and JobError for wrong
    rules."""
    known = {silo.name for silo in job.spec.silos or ()}
    found: dict[str, Path] = {}
    for option in options:
        name, given, text = option.partition("=")
        if not given or not name or not text:
            raise CliError(f"--eligibility {option}: expected a silo and a file; use the form --eligibility SILO=FILE")
        if name not in known:
            raise CliError(f"--eligibility {option}: the manifest has no silo {name!r}")
        found[name] = Path(text).resolve()
    check_rules(found.values())
    return found


def check_silo(name: str, job: FederatedJob) -> None:
    """Checks the value of ``--silo``.

    Raises:
        CliError: No silo has this name.
    """
    known = {silo.name for silo in job.spec.silos}
    if name and name not in known:
        raise CliError(f"--silo {name}: silo not found; the manifest has {_listed(known)}")


def check_ranks(ranks: int, job: FederatedJob) -> None:
    """Checks the value of ``--ranks``.

    Raises:
        CliError: The job cannot train with that many ranks in each silo.
    """
    if ranks > 1 and job.spec.rounds.total and DP_SGD.holds(job.spec):
        raise CliError(
            f"--ranks {ranks}: DP-SGD (spec.privacy.differentialPrivacy) runs in one process; remove the option"
        )


def check_rules(files: Iterable[Path]) -> None:
    """Checks the files of eligibility rules.

    Raises:
        JobError: A file is invalid.
    """
    for file in files:
        read_rules(str(file))


def check_port(port: int) -> None:
    """Checks that the server can listen on the port. Port 0 is always free.

    Raises:
        CliError: The port is in use, or this user may not open it.
    """
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        # With this option only a listening process counts, and not a connection that has just ended.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError as error:
            fault = "is in use by another process" if error.errno == errno.EADDRINUSE else f"{error.strerror}".lower()
            raise CliError(
                f"--port {port}: {fault}; choose another port, or remove the option to use any free port"
            ) from error
