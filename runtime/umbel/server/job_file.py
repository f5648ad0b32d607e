"""Reads the server's manifest, with the defaults with which the job began."""

from pathlib import Path

from umbel.job import FederatedJob, load, resolve
from umbel.manifest.changes import DEFAULTS
from umbel.manifest.migration import FIRST_DEFAULTS, migrate
from umbel.manifest.read import document, parse_from_hub
from umbel.server.storage.checkpoint_store import stored_settings

HUB_FILE = "job.json"  # the key in the ConfigMap that a hub mounts


def read_job(file: Path, state: Path, *, has_operator: bool) -> FederatedJob:
    """Returns the resolved job. Raises JobError."""
    job = parse_from_hub(document(file)) if has_operator and file.name == HUB_FILE else load(file)
    stored = stored_settings(state / "checkpoints")
    return resolve(job if stored is None else migrate(job, stored.get(DEFAULTS, FIRST_DEFAULTS)))
