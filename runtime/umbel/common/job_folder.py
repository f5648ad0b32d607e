"""A job is named by its manifest or by its folder, in every command and in Python."""

import os
from pathlib import Path


def manifest_path(job: str | Path) -> Path:
    """Returns the path of a job's manifest. A folder stands for the job.yaml in it."""
    return Path(job, "job.yaml") if os.path.isdir(job) else Path(job)
