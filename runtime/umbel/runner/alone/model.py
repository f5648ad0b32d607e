"""Writes the model that a silo has trained alone, with a record like that of its copy of a job's model."""

from importlib.metadata import version
from pathlib import Path

from umbel.client.storage.tensor_files import write_tensors
from umbel.common.contracts import job_states
from umbel.provenance.data_digest import DataDigest
from umbel.provenance.digest import describe_stored_tensors
from umbel.provenance.origin import TRIAL, Origin
from umbel.provenance.record import build_record, narrow_record
from umbel.provenance.record_file import write_record
from umbel.provenance.redaction import redact_manifest
from umbel.runner.alone.training import AloneTraining
from umbel.sdk.data_names import file_metadata
from umbel.server.storage.tensors import describe_layout
from umbel.tensors.layout import FILE_METADATA


def write_alone_model(path: Path, training: AloneTraining, digest: DataDigest) -> None:
    """Writes a trial's model with its private parameters, and the record beside it. Raises OSError."""
    baseline = training.baseline
    plan = baseline.plan
    (silo,) = plan.names
    metadata = {**FILE_METADATA, **describe_layout(baseline.layout), **file_metadata(plan.config.common)}
    write_tensors(path, baseline.tensors_of(silo), metadata)

    manifest = redact_manifest(plan.job)
    for protection in ("differentialPrivacy", "secureAggregation"):  # the record must not claim what a trial lacks
        manifest["spec"]["privacy"].pop(protection, None)
    origin = Origin("", TRIAL, [version("umbel")], manifest, outcome=job_states.COMPLETE)
    evaluations = dict(training.evaluations)
    history = [
        {"round": number, "outcome": "Committed", "full": 1, "evaluate": evaluations.get(number)}
        for number in range(baseline.version + 1)
    ]
    record = narrow_record(build_record(origin, history, baseline.version, {}), plan.config.of(silo))
    record["data"] = {**digest.describe(), "examples": training.examples}
    write_record(path, {**record, "tensors": describe_stored_tensors(path)})
