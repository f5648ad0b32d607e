"""Reads the file of ``umbel client --privacy``."""

from pathlib import Path

from umbel.errors import CliError
from umbel.privacy.terms import JobTerms, PrivacyFile

MANIFESTS = (".yaml", ".yml")


def read(path: Path) -> PrivacyFile:
    """Takes what an agent has written, or the job's manifest, which a silo's administrator has read. Raises CliError,
    and JobError for an invalid manifest."""
    if path.suffix in MANIFESTS:
        from umbel.job import load, resolve  # imports pydantic, which other clients do not need

        return PrivacyFile(JobTerms.of(resolve(load(path))))
    try:
        return PrivacyFile.from_text(path.read_text("utf-8"))
    except OSError as error:
        raise CliError(f"--privacy {path}: {error.strerror}; specify the job's manifest, or an agent's file") from None
    except ValueError as error:
        raise CliError(f"--privacy {path}: {error}; use the same version of Umbel as the agent") from None
