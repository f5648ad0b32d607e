"""The FederatedJob manifest, as `umbel run`, the server and the operator read it.

`load` and `parse` check each field. `resolve` checks whether the fields fit together and fills in computed defaults:

    job = resolve(load(path))

Attributes have the names of the manifest in snake_case, like `job.spec.rounds.timeout_seconds`; `from` is `from_`. An
invalid manifest raises JobError, whose text has one line for each fault.
"""

from umbel.manifest.changes import mutable_while_running
from umbel.manifest.errors import Fault, JobError
from umbel.manifest.fields.app import App, Initial, Keep, Metadata, Model, Output
from umbel.manifest.fields.job import API_VERSION, KIND, FederatedJob, Spec, Strategy
from umbel.manifest.fields.kubernetes import Pool, Resources, Server, Silo, SiloSelector
from umbel.manifest.fields.rounds import (
    DifferentialPrivacy,
    Evaluation,
    Limits,
    Metric,
    Plateau,
    Privacy,
    Rounds,
    StopWhen,
)
from umbel.manifest.read import load, parse
from umbel.manifest.resolve import resolve

__all__ = [
    "API_VERSION",
    "KIND",
    "App",
    "DifferentialPrivacy",
    "Evaluation",
    "Fault",
    "FederatedJob",
    "Initial",
    "JobError",
    "Keep",
    "Limits",
    "Metadata",
    "Metric",
    "Model",
    "Output",
    "Plateau",
    "Pool",
    "Privacy",
    "Resources",
    "Rounds",
    "Server",
    "Silo",
    "SiloSelector",
    "Spec",
    "StopWhen",
    "Strategy",
    "load",
    "mutable_while_running",
    "parse",
    "resolve",
]
