"""Recognizes faults that come from parts of different versions. Such a job waits and does not fail. Pure."""

from __future__ import annotations

import re

from umbel.manifest.changes import DEFAULTS
from umbel.manifest.fields.job import DEFAULTS_RELEASE

UNKNOWN_FIELD = re.compile(r"(spec\.\S+): unknown field")
# How a server before 0.11 refuses every new job; see `resolved_manifest`.
UNKNOWN_DEFAULTS = re.compile(rf"(?<![\w.]){DEFAULTS}: unknown field")
UNKNOWN_BASELINE = re.compile(r"(spec\.results\.compareWith)\[\d+\]: is '(\w+)', not one of")
# How a server before 0.5 refuses the values that select the default steps of FedNova and q-FedAvg.
UNKNOWN_STEP = re.compile(r"(spec\.strategy\.parameters\.(?:cap|clientLearningRate)): 0(?:\.0)? is ")
# How a server before 0.9 refuses an evaluation job with masks.
NO_MASKED_EVALUATION = re.compile(r"as nothing would be masked|whose metrics are not masked")


def operator_too_old(faults: str) -> str:
    """Returns a message if the operator's faults of a manifest name unknown fields, else "". The API server removes
    fields that its definitions do not have, so these cannot be typos."""
    fields = _unknown_fields(faults)
    remedy = "run the operator's image of the chart's version"
    return fields and f"the operator is older than the CustomResourceDefinitions and does not know {fields}; {remedy}"


def image_too_old(faults: str) -> str:
    """Like `operator_too_old`, for the faults of a server, whose manifest the operator has checked."""
    fields = _unknown_fields(faults)
    remedy = "build the image on the hub's version of Umbel, and apply the job again"
    if UNKNOWN_DEFAULTS.search(faults):
        return f"Umbel in spec.app.image is older than {DEFAULTS_RELEASE}, which a new job needs; {remedy}"
    step = UNKNOWN_STEP.search(faults)
    if NO_MASKED_EVALUATION.search(faults):
        fields = ", ".join(filter(None, [fields, "secure aggregation in an evaluation job"]))
    if step:
        return f"Umbel in spec.app.image is older than the hub and needs {step[1]}; set it, or {remedy}"
    return fields and f"Umbel in spec.app.image is older than the hub and does not know {fields}; {remedy}"


def _unknown_fields(faults: str) -> str:
    baselines = (f"{baseline} in {field}" for field, baseline in UNKNOWN_BASELINE.findall(faults))
    return ", ".join([*UNKNOWN_FIELD.findall(faults), *baselines])
