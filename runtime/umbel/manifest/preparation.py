"""A job with ``spec.prepare`` is two jobs in one: a program, and then a training that gets the program's result.

This module derives both from the manifest, so that the server, the silos and a simulation run them with the code that
they have for any program and any training.
"""

import json
from collections.abc import Mapping
from typing import Any

from umbel.manifest.fields.app import STOCK_APP, App, Model
from umbel.manifest.fields.job import FederatedJob, Spec
from umbel.manifest.fields.kubernetes import Silo
from umbel.manifest.fields.prepare import Prepare
from umbel.manifest.merging import DATA_KEY, PREPARATION_KEY, PREPARED

MAX_BYTES = 128 * 1024  # of the result, and of the candidates, as JSON: both travel in one message to each silo
KEPT = "prepared.json"  # the result, in the server's state
USUAL_APP = {"client": "umbel.analytics.preparation:app", "program": "umbel.analytics.preparation:program"}


def preparing_silos(spec: Spec) -> tuple[Silo, ...]:
    """Returns the silos that take part in the preparation.

    A test silo's data must not shape the model, not even through its scaling.
    """
    return spec.quorum_silos


def asks(spec: Spec) -> bool:
    """Whether the silos are asked questions before the training."""
    return spec.prepare is not None and not spec.prepare.from_model


def terms_of(spec: Spec) -> dict[str, Any] | None:
    """Returns what a silo approves of the preparation: its settings, its code, and the silos in its sums."""
    if spec.prepare is None:
        return None
    given = spec.prepare.model_dump(mode="json", by_alias=True, exclude_defaults=True)
    if not asks(spec):
        return given
    app = STOCK_APP if spec.prepare.analysis else USUAL_APP
    return app | given | {"silos": sorted(silo.name for silo in preparing_silos(spec))}


def settings_in(terms: Mapping[str, Any]) -> Prepare:
    """Reads spec.prepare back from what `terms_of` has made. Raises ValidationError."""
    return Prepare.model_validate({key: value for key, value in terms.items() if key != "silos"})


def program_job(job: FederatedJob) -> FederatedJob:
    """Returns the preparation as a job with a program.

    Args:
        job: A resolved job for which `asks` is true.
    """
    spec = job.spec
    terms = terms_of(job.spec) or {}
    config = {**spec.settings().common, PREPARATION_KEY: terms}
    app = App(image=spec.app.image, client=terms["client"], program=terms["program"])
    silos = preparing_silos(spec)
    update = {
        "app": app.model_copy(update={"config": config}),
        "silos": silos,
        "rounds": spec.rounds.model_copy(update={"updates": len(silos), "quorum": len(silos)}),
        "model": Model(),
        "prepare": None,
        "tracking": None,
    }
    return job.model_copy(update={"spec": spec.model_copy(update=update)})


def compact(result: str) -> str:
    """Returns a program's result.json as it is sent and stored."""
    return json.dumps(json.loads(result), separators=(",", ":"))


def result_fault(result: str, warning: str) -> str:
    """Returns why no training can begin with what the program has returned; empty if one can."""
    if warning:
        return f"its result is incomplete: {warning}"
    size = len(compact(result))
    if size > MAX_BYTES:
        return f"its result has {size:,} bytes as JSON; return at most {MAX_BYTES:,}"
    return ""


def with_result(job: FederatedJob, result: str) -> FederatedJob:
    """Returns the training. The result is among its settings, which reach every process that runs the user's code."""
    config = {**job.spec.app.config, DATA_KEY: {PREPARED: compact(result)}}
    app = job.spec.app.model_copy(update={"config": config})
    return job.model_copy(update={"spec": job.spec.model_copy(update={"app": app})})
