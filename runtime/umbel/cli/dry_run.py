"""``umbel run --dry-run``: prints the manifest with all default values, an estimate for a round, and warnings."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from umbel.job import FederatedJob
from umbel.manifest.attendance import awaits_every_silo
from umbel.manifest.checks.risks import risks
from umbel.manifest.read import document
from umbel.manifest.yaml_io import scalar
from umbel.runner.planning import job_files
from umbel.runner.planning.estimate import estimate, model_size
from umbel.runner.planning.inferences import inferences
from umbel.runner.planning.noise_plan import noise_plan
from umbel.runner.planning.server_without_gpu import warn_of_server_without_gpu
from umbel.runner.tables import Tables

DEFAULT = "default"
UNSET = {
    "seed": "not set: 0, and a secret in each real silo",  # what the job uses if a field is not set
    "quorum": "not set: 2/3 of updates, at least privacy.minCohort",
    "overSelection": "from the return rate",
    "weighting": "from the `forces` of the strategy's class, or else Examples",
    "partialUpdates": "from the `forces` of the strategy's class, or else AsIs",
    "selection": "from the `forces` of the strategy's class, or else Uniform",
}
AWAITS_EVERY_SILO = (
    "The job waits for a silo that is disconnected, queued or outside its hours, until spec.activeDeadlineSeconds.",
    "To go on without such a silo, as jobs did before 0.12, set spec.rounds.quorum or spec.rounds.timeoutSeconds.",
)


def render_plan(
    path: Path,
    job: FederatedJob,
    link: float | None = None,
    data: Mapping[str, Path] | None = None,
    tables: Tables | None = None,
    try_train: bool = False,
    text: bytes | None = None,
    try_restart: bool = False,
    ranks: int = 0,
) -> str:
    """Returns the output of a dry run. It is valid YAML, and can be saved and run.

    Args:
        link: The bytes per second between a silo and the server.
        text: The manifest's content, if an option has changed it.
        ranks: The number of ranks in each silo, or 0 for the largest number that the manifest requests.
    """
    if job.spec.model.initial.from_ != "App":
        job_files.check_script(job, path.resolve().parent)
        job_files.check_model_file(job, path.resolve().parent)
    given = document(path, text)
    resolved = job.model_dump(mode="json", by_alias=True)
    if not job.spec.rounds.has_quorum:  # saved as a number, it would declare that silos may be dropped
        resolved["spec"]["rounds"]["quorum"] = None
    lines = [*annotate(resolved, given)]
    if _could_drop_silos(job) and awaits_every_silo(job):
        lines += ["", *comment(AWAITS_EVERY_SILO)]
    sized = not job.spec.app.program and not job.spec.prepare  # only a program itself knows what it will ask
    if job.spec.prepare:
        lines += ["", *comment(["the model depends on spec.prepare, so it is not created here; try `umbel simulate`"])]
    if sized:
        lines += ["", *comment(estimate(job, model_size(job, path.resolve().parent), link, ranks))]
        lines += comment(warn_of_server_without_gpu(job, path.resolve().parent))
    if sized:
        inferred = inferences(job, path.resolve().parent, data or {}, tables, try_train)
        if inferred:
            lines += ["", *comment(inferred)]
    noise = list(noise_plan(job, path.resolve().parent, data or {}, tables))
    if noise:
        lines += ["", *comment(noise)]
    if try_restart and not job.spec.prepare:
        from umbel.runner.planning import restart_trial  # imports the simulator

        lines += ["", *comment([restart_trial.try_restart(job, path.resolve().parent, data or {})])]
    found = risks(job)
    lines += ["", *comment(f"warning: {risk.field}: {risk.message}" for risk in found)] if found else []
    return "\n".join(lines)


def _could_drop_silos(job: FederatedJob) -> bool:
    return (job.spec.rounds.quorum or 0) < len(job.spec.silos)


def annotate(resolved: Any, given: Any, indent: int = 0) -> Iterator[str]:
    """Yields the lines of ``resolved`` in YAML.

    A value that is not in ``given`` is marked as a default. A field that is not set becomes a comment.
    """
    pad = "  " * indent
    if isinstance(resolved, Mapping):
        for key, value in resolved.items():
            there = given.get(key) if isinstance(given, Mapping) else None
            yield from _entry(f"{pad}{scalar(key)}:", value, there, indent)
    else:
        for number, value in enumerate(resolved):
            yield from _item(pad, value, _counterpart(value, number, given), indent)


def _entry(head: str, value: Any, given: Any, indent: int) -> Iterator[str]:
    if value != given and _is_empty(value):  # an empty mapping that the user wrote is kept
        value = {}
    if value is None:
        key = head.strip()
        yield f"{head[: -len(key)]}# {key} {UNSET.get(key.removesuffix(':'), 'not set')}"
    elif isinstance(value, Mapping | list) and value:
        yield head
        yield from annotate(value, given, indent + 1)
    else:
        yield f"{head} {scalar(value)}" + ("" if given is not None else f"  # {DEFAULT}")


def _is_empty(value: Any) -> bool:
    """Whether a mapping contains no value, like ``{requests: {}, limits: {}}``."""
    return isinstance(value, Mapping) and all(v is None or v == [] or _is_empty(v) for v in value.values())


def _item(pad: str, value: Any, given: Any, indent: int) -> Iterator[str]:
    if isinstance(value, Mapping | list) and value:
        first, *rest = annotate(value, given, indent + 1)
        yield f"{pad}- {first.strip()}"
        yield from rest
    else:
        yield f"{pad}- {scalar(value)}" + ("" if given is not None else f"  # {DEFAULT}")


def _counterpart(value: Any, number: int, given: Any) -> Any:
    """Returns what the user wrote for an item of a list. Items are found by name, since defaults may add others."""
    if not isinstance(given, Sequence):
        return None
    if isinstance(value, Mapping) and "name" in value:
        return next((g for g in given if isinstance(g, Mapping) and g.get("name") == value["name"]), None)
    return given[number] if number < len(given) else None


def comment(lines: Iterable[str]) -> Iterator[str]:
    return (f"# {line}".rstrip() for line in lines)
