"""Checks a checkpoint against the job that is about to use it: after a restart, `--resume` or ``spec.continueFrom``."""

import json

from umbel.job import FederatedJob
from umbel.manifest.changes import changed_since
from umbel.server.storage.checkpoint_store import CheckpointError, LoadedCheckpoint
from umbel.tensors.layout import matches

NEW_JOB = "start a new job from the last model with spec.model.initial"


def check_compatible(job: FederatedJob, loaded: LoadedCheckpoint, *, continued: bool = False) -> None:
    """Checks that the job can continue from the checkpoint.

    Args:
        continued: Whether the checkpoint belongs to the earlier job that ``spec.continueFrom`` names.

    Raises:
        CheckpointError: A setting on which the stored state depends has changed.
    """
    stored = loaded.state.get("settings", {})
    for path in changed_since(stored, job, continued=continued):
        problem = f"has changed since the checkpoint of round {loaded.info.round}, which depends on it"
        before = stored.get(path)
        undo = "remove it" if before is None else f"revert the change (it was {json.dumps(before)})"
        if continued:
            problem = f"differs from that of job {job.spec.continue_from}, which this one continues"
        raise CheckpointError("other_job", f"{path}: {problem}; {undo}, or {NEW_JOB}")
    # Checkpoints of 0.2.0 and earlier have no settings, but their model shows which tensors the silos would send.
    for tensor in loaded.layout.tensors:
        if matches(tensor.name, job.spec.model.local_parameters):
            problem = f"matches {tensor.name!r}, which the checkpoint's model shares, so the silos would still send it"
            raise CheckpointError("other_job", f"spec.model.localParameters: {problem}; undo the change, or {NEW_JOB}")
