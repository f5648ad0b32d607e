"""Checks a checkpoint against the job that is about to use it: after a restart, `--resume` or ``spec.continueFrom``."""

from __future__ import annotations

import json

from umbel.job import FederatedJob
from umbel.manifest.changes import changed_since
from umbel.server.storage.checkpoint_store import CheckpointError, LoadedCheckpoint
from umbel.tensors.layout import matches

NEW_JOB = "start a new job from the last model with spec.model.initial"


def check_compatible(job: FederatedJob, loaded: LoadedCheckpoint, *, continued: bool = False) -> None:
    """Raises CheckpointError if a setting has changed on which the stored state depends.

    ``continued``: the checkpoint is that of the job which ``spec.continueFrom`` names.
    """
    stored = loaded.state.get("settings", {})
    for path in changed_since(stored, job, continued=continued):
        fault = f"has changed since the checkpoint of round {loaded.info.round}, which depends on it"
        before = stored.get(path)
        undo = "leave it out again" if before is None else f"set it back (it was {json.dumps(before)})"
        raise CheckpointError("other_job", f"{path}: {fault}; {undo}, or {NEW_JOB}")
    # Checkpoints of 0.2.0 and earlier have no settings, but their model shows which tensors the silos would send.
    for tensor in loaded.layout.tensors:
        if matches(tensor.name, job.spec.model.local_parameters):
            fault = f"matches {tensor.name!r}, which the checkpoint's model shares, so the silos would still send it"
            raise CheckpointError("other_job", f"spec.model.localParameters: {fault}; undo the change, or {NEW_JOB}")
