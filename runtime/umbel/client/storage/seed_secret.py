"""Stores the secret from which a silo draws its random numbers in a job without spec.seed."""

import contextlib
import json
from pathlib import Path

from umbel.common import files
from umbel.common.contracts.continued_job import EarlierJob
from umbel.sdk.seeding import is_secret, new_secret

FILE = "seed-secret.json"


def open_secret(state: Path, job_uid: str) -> int:
    """Returns the job's secret: the stored one, that of the job which it continues, or a new one.

    Two jobs get different secrets, or their noise would cancel. If the file is lost, damaged or cannot be written, a
    restart only draws other numbers, so that stops nothing.
    """
    secret = _read(state, job_uid)
    if not secret:
        earlier = EarlierJob.from_environment()
        secret = (_read(earlier.state, earlier.uid) if earlier else 0) or new_secret()
        with contextlib.suppress(OSError):
            content = json.dumps({"job_uid": job_uid, "secret": f"{secret:x}"})
            files.replace(state / FILE, content.encode(), mode=0o600, durable=True)
    return secret


def _read(state: Path, job_uid: str) -> int:
    """Returns 0 if the folder has no secret for this job."""
    try:
        stored = json.loads((state / FILE).read_bytes())
        secret = int(stored["secret"], 16)
        return secret if stored["job_uid"] == job_uid and is_secret(secret) else 0
    except OSError, ValueError, KeyError, TypeError, RecursionError:
        return 0
