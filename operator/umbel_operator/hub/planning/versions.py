"""Recognizes parts of releases that do not work together. Such a job or silo waits and does not fail. Pure."""

from umbel.common.contracts.releases import OLDEST_SUPPORTED, is_newer, is_too_old, minor_release
from umbel.manifest.changes import DEFAULTS
from umbel.manifest.checks.programs import runs_program
from umbel.manifest.fields.job import DEFAULTS_RELEASE
from umbel.status import job_reasons as reasons
from umbel_operator.api.conditions import Condition
from umbel_operator.api.stored_status import read_summary
from umbel_operator.hub.observed import Object, ServerAnswer


def find_mismatch(peer: str, version: str, hub: str) -> str:
    """Returns why a peer of this version does not work with the hub, or "". One that has reported no version passes."""
    if version and is_too_old(version):
        return f"{peer} has Umbel {version}, and needs {OLDEST_SUPPORTED} or newer"
    if is_newer(version, than=hub):
        major, minor = minor_release(version)
        return f"{peer} has Umbel {version}, and needs a hub of {major}.{minor} or newer, but the hub has {hub}"
    return ""


def is_old_server(server: ServerAnswer) -> bool:
    version = server.reported.version
    return bool(version) and is_too_old(version)


def refuse_old_server(obj: Object, server: ServerAnswer, image_fault: str) -> Condition | None:
    """Returns the condition Admitted of a job whose server is of an unsupported release, and None for any other.

    The refusal stops the server, so only the job's status remembers it. A suspension removes that condition, and
    the server is asked again when the job is resumed.

    Args:
        image_fault: The result of `image_too_old` for a job without a committed round.
    """
    if server.status is None:
        before = read_summary(obj).condition(reasons.ADMITTED)
        message = before.message if before.reason == reasons.VERSION_MISMATCH else image_fault
    elif is_old_server(server):
        fault = f"has Umbel {server.status.version}, and needs {OLDEST_SUPPORTED} or newer"
        message = f"the server in spec.app.image {fault}; {_advise_on_old_server(obj['spec'])}"
    else:
        message = ""
    return Condition(reasons.ADMITTED, "False", reasons.VERSION_MISMATCH, message) if message else None


def can_be_continued(spec: Object) -> bool:
    """Whether a new job can take over this job's rounds with spec.continueFrom."""
    has_budget = "differentialPrivacy" in (spec.get("privacy") or {})  # which is planned for one job
    return not (has_budget or runs_program(spec))


def _advise_on_old_server(spec: Object) -> str:
    if not can_be_continued(spec):
        # The earlier hub takes over the refusal from the job's status, and only a suspension removes it.
        return "rebuild the image and start a new job, or have the hub rolled back, and suspend and resume this job"
    return "the job keeps its rounds, so rebuild the image, and continue in a new job with spec.continueFrom"


def operator_too_old(unknown_fields: list[str]) -> str:
    """Returns a message if the operator does not know fields of a manifest, else "". The API server removes
    fields that its definitions do not have, so these cannot be typos."""
    fields = _list_unknown_fields(unknown_fields)
    remedy = "run the operator's image of the chart's version"
    return fields and f"the operator is older than the CustomResourceDefinitions and does not know {fields}; {remedy}"


def image_too_old(unknown_fields: list[str]) -> str:
    """Like `operator_too_old`, for a server, whose manifest the operator has checked."""
    fields = _list_unknown_fields(unknown_fields)
    remedy = "build the image on the hub's version of Umbel, and apply a new job"
    if DEFAULTS in unknown_fields:  # how a server of an earlier release refuses every new job
        return f"Umbel in spec.app.image is older than {DEFAULTS_RELEASE}, which a new job needs; {remedy}"
    return fields and f"Umbel in spec.app.image is older than the hub and does not know {fields}; {remedy}"


def _list_unknown_fields(unknown_fields: list[str]) -> str:
    return ", ".join(path for path in unknown_fields if path.startswith("spec."))
