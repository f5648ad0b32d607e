"""Checks before a job starts that code which cannot train fits the job."""

from collections.abc import Mapping
from typing import Any

from umbel.client.evaluation_client import EvaluationClient, defines
from umbel.client.scripts.client import ScriptClient
from umbel.common.contracts.failure_codes import METRIC_NOT_POOLED
from umbel.sdk.api import Client, Unsuitable, WrongResult
from umbel.sdk.metric_rules import MetricRules
from umbel.sdk.plain_numbers import find_plain
from umbel.sdk.reported_metrics import as_count

TO_EVALUATE = "or to only evaluate, set role: Evaluate on every silo and set spec.rounds.total to 0"


def check_evaluation_code(app: Client, job: Mapping[str, Any] | None) -> None:
    """Checks that code which only evaluates can run in the job.

    Such code is a client without `fit`, or a script that calls only `report`.

    Args:
        app: The job's code. A script is checked once it has run on the sample.
        job: The ``evaluation_job`` of `umbel.server.initial_model.training_of`, which is None for a training job.

    Raises:
        Unsuitable: The code does not fit the job.
    """
    if isinstance(app, EvaluationClient):
        if job is None:
            raise Unsuitable(f"spec.app.client: has no `fit`; implement it, {TO_EVALUATE}")
        if job["has_initial_file"] or defines(app.app, "initial"):
            if not defines(app.app, "num_examples"):
                raise Unsuitable("spec.app.client: has no `num_examples`, which a job with a model needs; implement it")
            return
    elif isinstance(app, ScriptClient) and app.reported is not None:
        if job is None:
            fault = "`report` is called outside the loop over `rounds`"
            raise Unsuitable(f"spec.app.script: {fault}; move it inside, {TO_EVALUATE}")
        _check_report(*app.reported, job)
    else:
        return
    if job["has_output"]:
        raise Unsuitable("spec.model.output: the code loads its own models, so the job has none to copy; remove it")


def _check_report(examples: int, metrics: Mapping[str, float], job: Mapping[str, Any]) -> None:
    if job["has_initial_file"]:
        remedy = "load the file in the script and remove this field, or validate inside a loop over `rounds`"
        raise Unsuitable(f"spec.model.initial: a script that calls only `report` would not get this model; {remedy}")
    if undeclared := sorted(metrics.keys() - set(job["metrics"])):
        raise Unsuitable(f"spec.metrics: lacks {', '.join(undeclared)}, which the script passes to `report`; add it")
    if plain := find_plain(metrics, job["pooled_only"]):
        raise WrongResult(METRIC_NOT_POOLED, ", ".join(plain))
    count = as_count(examples)
    if count is None:
        raise Unsuitable(
            "spec.app.script: the first argument of `report` is not an integer; pass the number of examples"
        )
    try:
        MetricRules(is_evaluation_job=True, subgroups=job["subgroups"]).apply(count, dict(metrics))
    except Unsuitable as error:
        raise Unsuitable(f"spec.app.script: on spec.app.sample, {error}") from None
